// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/proc"
)

// LoadVerb makes a process of this program one that only takes from others: the processor without an argument, the disk
// that a file is on with one.
const LoadVerb = "load"

const (
	// busyPerCore processes never wait for anything.
	busyPerCore = 2
	// writers wait for the disk all the time.
	writers = 2
	// writeBytes reach the disk before the next are written, and fileBytes are written over and over.
	writeBytes, fileBytes = 256 << 10, 256 << 20
)

// LoadMain is main of such a process. It ends with its starter.
func LoadMain(args []string) int {
	if len(args) == 0 {
		for {
		}
	}
	if err := writeForEver(args[0]); err != nil {
		fmt.Fprintln(os.Stderr, "bench load:", err)
	}
	return 1
}

func writeForEver(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|unix.O_DSYNC, 0o600)
	if err != nil {
		return err
	}
	block := make([]byte, writeBytes)
	for at := int64(0); ; at = (at + writeBytes) % fileBytes {
		if _, err := f.WriteAt(block, at); err != nil {
			return errors.Join(err, f.Close())
		}
	}
}

// load is what keeps the machine busy.
type load struct{ processes []*proc.Process }

// startLoad starts processes of this program; dir is on the disk that is to be busy.
func startLoad(self, dir string) (*load, error) {
	l := &load{}
	for i := range busyPerCore*runtime.NumCPU() + writers {
		spec := proc.Spec{Name: "load", Path: self, Args: []string{LoadVerb}}
		if i < writers {
			spec.Args = append(spec.Args, filepath.Join(dir, fmt.Sprint("load-", i)))
		} else {
			spec.Env = []string{"GOMAXPROCS=1"}
		}
		p, err := proc.Start(spec)
		if err != nil {
			return nil, errors.Join(err, l.stop())
		}
		l.processes = append(l.processes, p)
	}
	return l, nil
}

func (l *load) stop() error {
	var errs []error
	for _, p := range l.processes {
		if !p.Running() {
			errs = append(errs, fmt.Errorf("a process of the load had ended: %s", p.Tail()))
		}
		errs = append(errs, p.Kill())
	}
	return errors.Join(errs...)
}

// machine is how busy a machine was.
type machine struct {
	// IdlePercent of the processor time, and Runnable processes on average (the load average).
	IdlePercent float64 `json:"idle_percent"`
	Runnable    float64 `json:"runnable"`
}

// watchMachine looks at the machine until ctx ends, and calls each at every look.
func watchMachine(ctx context.Context, each func()) (machine, error) {
	const every = 10 * time.Second
	begun, err := processorTimes()
	if err != nil {
		return machine{}, err
	}
	var m machine
	looks := 0.0
	for retry.Sleep(ctx, every) == nil {
		text, err := os.ReadFile("/proc/loadavg")
		if err != nil {
			return m, err
		}
		average, err := strconv.ParseFloat(strings.Fields(string(text))[0], 64)
		if err != nil {
			return m, fmt.Errorf("load average: %w", err)
		}
		m.Runnable += average
		each()
		looks++
	}
	m.Runnable /= max(looks, 1)
	ended, err := processorTimes()
	m.IdlePercent = 100 * (ended.idle - begun.idle) / max(ended.all-begun.all, 1)
	return m, err
}

// times of all processors since the machine was started, in ticks.
type times struct{ idle, all float64 }

func processorTimes() (t times, err error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return t, err
	}
	first, _, _ := strings.Cut(string(text), "\n")
	for i, field := range strings.Fields(first)[1:] { // user nice system idle iowait ...
		ticks, err := strconv.ParseFloat(field, 64)
		if err != nil {
			return t, fmt.Errorf("/proc/stat: %w", err)
		}
		const idle, iowait, guest = 3, 4, 8
		if i == idle || i == iowait {
			t.idle += ticks
		}
		if i < guest { // that of guests is in user, too
			t.all += ticks
		}
	}
	return t, nil
}
