// SPDX-License-Identifier: Apache-2.0

// Package governor keeps a process from waking more of the machine than it needs.
//
// A node that does nothing but keep in touch with its peers is woken some hundred times a second, for a tenth of a
// millisecond. If Go has more than one processor then, it wakes a second thread each time that something is to be done, which
// finds nothing left. Idle or busy, its monitor thread looks far too often whether a call to the kernel takes long (docs/adr/0014).
// And it collects the garbage of a small heap all the time.
package governor

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/aligned"
)

const (
	// interval is between two looks at what the process uses. For so long a process that is idle no more has one processor.
	interval = time.Second
	// busyPercent of one processor within an interval makes the process busy. An idle leader takes 1 to 2.
	busyPercent = 5
	// calm is for how many intervals in a row it must have been less.
	calm = 10
)

// Start watches what the process uses of the processor until stop is called, which leaves the process as it was. An idle
// process has one processor only while mayRest says so: a goroutine that reads a file through memory, and has to
// wait for the disk, then holds up all others for as long as that takes.
func Start(mayRest func() bool) (stop func()) {
	stopped, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		govern(stopped, mayRest)
	}()
	return func() {
		close(stopped)
		<-ended
	}
}

func govern(stopped <-chan struct{}, mayRest func() bool) {
	tick := time.NewTimer(aligned.In(interval))
	defer tick.Stop()
	var g governor
	defer g.busy()
	var monitor slack
	monitor.extend()
	defer monitor.restore()
	for {
		select {
		case <-tick.C:
			tick.Reset(aligned.In(interval))
		case <-stopped:
			return
		}
		monitor.confine()
		used, err := processorTime()
		if err != nil {
			return // it cannot be told: all processors, as without a governor
		}
		g.look(time.Now(), used, mayRest())
	}
}

// governor is what Start's goroutine has. The zero value is that of a busy process.
type governor struct {
	load
	setting
}

// look takes the processor time that was used until now.
func (g *governor) look(now time.Time, used time.Duration, mayRest bool) {
	if quiet := g.quietUntil(now, used); quiet && mayRest {
		g.idle()
	} else {
		g.busy()
	}
}

func processorTime() (time.Duration, error) {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t); err != nil {
		return 0, fmt.Errorf("read the CPU time: %w", err)
	}
	return time.Duration(t.Nano()), nil
}

// load judges how busy a process is. The zero value knows nothing yet, and takes it for busy.
type load struct {
	at    time.Time
	used  time.Duration
	quiet int // intervals in a row
}

// quietUntil takes the processor time that was used until now, and reports whether the process is idle.
func (l *load) quietUntil(now time.Time, used time.Duration) bool {
	if l.at.IsZero() || 100*(used-l.used) >= busyPercent*now.Sub(l.at) {
		l.quiet = 0
	} else if l.quiet < calm {
		l.quiet++
	}
	l.at, l.used = now, used
	return l.quiet == calm
}

// setting is how many processors Go may use.
type setting struct{ isIdle bool }

// environment is the number of processors that the environment asks for, 0 if it does not: Go then follows the limits of the
// container.
var environment = sync.OnceValue(func() int {
	n, err := strconv.Atoi(os.Getenv("GOMAXPROCS"))
	if err != nil || n <= 0 {
		return 0
	}
	return n
})

func (s *setting) idle() {
	if s.isIdle {
		return
	}
	s.isIdle = true
	runtime.GOMAXPROCS(1)
}

func (s *setting) busy() {
	if !s.isIdle {
		return
	}
	s.isIdle = false
	if n := environment(); n > 0 {
		runtime.GOMAXPROCS(n)
	} else {
		runtime.SetDefaultGOMAXPROCS()
	}
}
