// SPDX-License-Identifier: Apache-2.0

package child

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
)

func TestCPUMeter(t *testing.T) {
	var spent time.Duration
	readings := 0
	meter := cpuMeter{spent: func() time.Duration {
		readings++
		return spent
	}}
	now := time.Unix(1000, 0)
	// minute lets a minute pass, in which the server uses so much of each second.
	minute := func(work evidence.Work, use time.Duration) (cpu evidence.CPU) {
		for range 60 {
			now = now.Add(time.Second)
			spent += use
			cpu = meter.measure(now, work).CPU
		}
		return cpu
	}

	if cpu := minute(evidence.Work{Requests: 5}, time.Second); cpu != evidence.CPUUnknown || readings > 0 {
		t.Errorf("while no request waits: %v, after %d readings", cpu, readings)
	}
	waiting := evidence.Work{LongestWait: time.Minute}
	if cpu := minute(waiting, 50*time.Millisecond); cpu != evidence.CPUBusy {
		t.Errorf("at 5%%: %v", cpu)
	}
	if cpu := minute(waiting, 10*time.Millisecond); cpu != evidence.CPUIdle {
		t.Errorf("at 1%%: %v", cpu)
	}
	if cpu := minute(evidence.Work{}, 0); cpu != evidence.CPUIdle {
		t.Errorf("after its client has left: %v", cpu)
	}
	if cpu := minute(evidence.Work{Output: 1}, 0); cpu != evidence.CPUUnknown {
		t.Errorf("after output: %v", cpu)
	}

	minute(waiting, time.Second)
	if cpu := minute(evidence.Work{}, time.Second); cpu != evidence.CPUBusy {
		t.Errorf("while it computes for a client that has left: %v", cpu)
	}
	if cpu := minute(evidence.Work{}, 0); cpu != evidence.CPUIdle {
		t.Errorf("after it has stopped that: %v", cpu)
	}
}
