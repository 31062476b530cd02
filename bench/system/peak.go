// SPDX-License-Identifier: Apache-2.0

package system

import (
	"bytes"
	"fmt"
	"os"
	"time"
)

// PeakMB returns the most resident memory that a process has had, in millions of bytes. It fails
// once the process has ended.
func PeakMB(pid int) (float64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, field, _ := bytes.Cut(status, []byte("VmHWM:"))
	var kib float64
	_, err = fmt.Sscan(string(field), &kib)
	return kib * 1024 / 1e6, err
}

// ResetPeak makes PeakMB start again from the memory that a process has now.
func ResetPeak(pid int) error {
	return os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0)
}

// FollowPeakMB follows PeakMB until the process ends. The peak in its resource usage would include
// that of this process, which has forked it.
func FollowPeakMB(pid int) (peak float64) {
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		now, err := PeakMB(pid)
		if err != nil {
			return peak
		}
		peak = now
		<-tick.C
	}
}
