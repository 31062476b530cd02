// SPDX-License-Identifier: Apache-2.0

package child

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/security/confine"
)

const (
	// keeperName is the first argument of a keeper; people see it in the list of processes. They
	// are not told of keepers, but of the process that guards the model server.
	keeperName = "hanode: guards the model server of"
	// What a keeper inherits: it reads orders and writes reports, one a line.
	ordersFD, reportsFD = 3, 4
	// closed is no file, for one that a process does not inherit.
	closed = ^uintptr(0)
	// lastRound is the longest time between two rounds of kills.
	lastRound = 100 * time.Millisecond
	// trackerPatience is how long a resource tracker gets after the server's other processes have
	// exited.
	trackerPatience = 2 * time.Second
	// lastLook is the longest time between two looks at the clock: Go's timers stand still while
	// the machine is suspended, the clock of leases does not.
	lastLook = time.Second
)

// What a keeper can be told, with a value each.
const (
	// orderSignal passes on a signal; SIGKILL is for everything that the keeper has.
	orderSignal = 's'
	// orderLease is the end of the server's lease, an instant of clock.Boot; 0: it has none.
	orderLease = 'l'
)

// order is one message to a keeper.
type order [9]byte

func newOrder(kind byte, value int64) order {
	o := order{kind}
	binary.LittleEndian.PutUint64(o[1:], uint64(value)) //nolint:gosec // it comes back as it was
	return o
}

func (o order) value() int64 {
	return int64(binary.LittleEndian.Uint64(o[1:])) //nolint:gosec // see newOrder
}

// keeper is the state of a keeper process.
type keeper struct {
	reports *os.File
	// ending begins to end everything.
	ending sync.Once
	// killPipe is held as long as this process lives.
	killPipe *proc.KillPipe
	// until is the end of the lease, 0 for none; leased has a token when there is one after none.
	until  atomic.Int64
	leased chan struct{}
	// inContainer is set if the process that is started is a container runtime's client.
	inContainer bool
	// confinement is nil unless the server is confined.
	confinement *confine.Policy

	// mu guards group: the server's process group, 0 once the server has ended. Its number may
	// pass to another one then.
	mu    sync.Mutex
	group int
}

// Keep makes this process a keeper if its arguments (os.Args) say so, and returns when nothing
// of the server is left. A program that uses this package calls it before anything else, and ends
// with the code if kept is true.
func Keep(args []string) (code int, kept bool) {
	if confine.Help(args) {
		return 1, true
	}
	if len(args) < 5 || args[0] != keeperName {
		return 0, false
	}
	unix.CloseOnExec(ordersFD)
	unix.CloseOnExec(reportsFD)
	k := &keeper{reports: os.NewFile(reportsFD, "reports"), leased: make(chan struct{}, 1)}
	keep := func(argv []string) error {
		return k.keep(os.NewFile(ordersFD, "orders"), args[1], args[2], args[3], argv)
	}
	containerOptions, err := takeBriefing()
	if err == nil {
		k.confinement, err = takeConfinement()
	}
	if err != nil {
		k.report("failed", err)
		return 1, true
	}
	containerOptions = append(containerOptions, chooseRankInterface(args[4:])...)
	run, err := container.Parse(args[4:])
	k.inContainer = run != nil
	if k.inContainer {
		run.AddOptions(containerOptions...)
		err = k.keepContainer(run, args[1], keep)
	} else if err == nil {
		err = keep(args[4:])
	}
	if err != nil {
		k.report("failed", err)
		return 1, true
	}
	return 0, true
}

func (k *keeper) report(what string, detail any) {
	line := strings.ReplaceAll(fmt.Sprint(detail), "\n", "; ")
	_, _ = fmt.Fprintf(k.reports, "%s %s\n", what, line) // without a node there is nobody to tell
}

// keep starts the server and waits until nothing of it is left. An error: nothing was started.
func (k *keeper) keep(orders io.Reader, mark, nice, path string, argv []string) error {
	// Whoever ends all processes of the node's service by a signal must not end this one first.
	// They are not ignored, as the server would inherit that.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT)
	// What Podman leaves behind is not ours to kill: it cleans up, and may serve other containers.
	if !k.inContainer {
		if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
			return fmt.Errorf("become the subreaper: %w", err)
		}
	}
	var segments *shmWatcher
	if !k.inContainer { // its shared memory is removed with it
		var err error
		segments, err = watchSharedMemory(mark)
		k.reportUnwatched(err)
	}
	pid, err := k.start(mark, nice, path, argv)
	if err != nil {
		return err
	}
	if segments != nil {
		go func() { k.reportUnwatched(segments.run(pid)) }()
		defer segments.finish()
	}
	k.report("started", pid)
	go k.obey(orders)
	go k.watchLease()
	for {
		var status syscall.WaitStatus
		ended, err := syscall.Wait4(-1, &status, 0, nil)
		switch {
		case errors.Is(err, syscall.ECHILD):
			return nil // all that has ended is waited for, and nothing else is there
		case err != nil: // EINTR
		case ended == pid:
			k.mu.Lock()
			k.group = 0
			k.mu.Unlock()
			k.report("ended", int(status))
			go k.endAll()
		}
	}
}

// reportUnwatched reports why the server's shared memory is not recorded, unless err is nil.
func (k *keeper) reportUnwatched(err error) {
	if err != nil {
		k.report("trouble", fmt.Errorf("a killed model server will leave its files in %s: %w", shmDir, err))
	}
}

// start starts the server, from a thread that lives as long as this process: the death signal
// is about the thread. The server inherits its priority.
func (k *keeper) start(mark, nice, path string, argv []string) (int, error) {
	normal, err := strconv.Atoi(nice)
	if err != nil {
		return 0, fmt.Errorf("priority: %w", err)
	}
	k.killPipe, err = proc.NewKillPipe()
	if err != nil {
		return 0, err
	}
	files := []uintptr{0, 1, 2}
	for len(files) < proc.KillPipeFD {
		files = append(files, closed)
	}
	environ := serverEnviron(argv)
	if !k.inContainer {
		// Python's setproctitle writes its titles over the environment, and the mark with it,
		// unless it is told not to.
		environ = append(environ, markVariable+"="+mark, "SPT_NOENV=1")
	}
	attr := &syscall.ProcAttr{
		Env: environ, Files: append(files, k.killPipe.Far().Fd()),
		// In a session of its own it has the processor like any other service: that of the node
		// comes first.
		Sys: &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL},
	}
	started := make(chan error)
	go func() {
		runtime.LockOSThread()
		_ = unix.Setpriority(unix.PRIO_PROCESS, 0, normal) // a server at a wrong priority is better than none
		// Linux' own value: threads of a node may have another one, and pass it on.
		_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr((50 * time.Microsecond).Nanoseconds()), 0, 0, 0)
		// Raw sockets are for the node's virtual address. This fails only where there are no
		// ambient capabilities.
		_ = unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_LOWER, unix.CAP_NET_RAW, 0, 0)
		pid, err := k.forkExec(path, argv, attr)
		k.group = pid
		started <- err
		select {}
	}()
	if err := <-started; err != nil {
		return 0, fmt.Errorf("start %s: %w", path, err)
	}
	if err := k.killPipe.Hold(k.group); err != nil {
		// The death signal must do.
		k.report("trouble", fmt.Errorf("tie the model server to its hanode watchdog process: %w", err))
	}
	return k.group, nil
}

// obey follows orders. The end of the node is the end of everything.
func (k *keeper) obey(orders io.Reader) {
	for {
		var o order
		if _, err := io.ReadFull(orders, o[:]); err != nil {
			k.endAll()
			return
		}
		switch {
		case o[0] == orderLease:
			if k.until.Swap(o.value()) == 0 {
				retry.Wake(k.leased)
			}
		case syscall.Signal(o.value()) == syscall.SIGKILL:
			go k.endAll() // a lease may still be told of
		default:
			k.signal(syscall.Signal(o.value()))
		}
	}
}

// watchLease ends a server whose lease is over. Its node does that before: unless it hangs.
func (k *keeper) watchLease() {
	for {
		until := clock.Instant(k.until.Load())
		left := until.Sub(clock.Boot{}.Now())
		switch {
		case until == 0:
			<-k.leased
		case left <= 0:
			k.report("expired", "")
			k.endAll()
			return
		default:
			<-time.After(min(left, lastLook))
		}
	}
}

// signal reaches the server's group, if the server still runs.
func (k *keeper) signal(s syscall.Signal) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.group != 0 {
		_ = syscall.Kill(-k.group, s) // it has ended
	}
}

// halt kills the server, and stops the rest of its group: the quickest way to end most work. A kill
// of the group would include its resource tracker.
func (k *keeper) halt() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.group != 0 {
		// It may have ended.
		_ = syscall.Kill(-k.group, syscall.SIGSTOP)
		_ = syscall.Kill(k.group, syscall.SIGKILL)
	}
}

// endAll kills what is there, again and again: until keep has nothing left to wait for, and this
// process ends. Who is born during a round is found in the next.
func (k *keeper) endAll() {
	if k.inContainer {
		k.signal(syscall.SIGKILL) // keepContainer does the rest, with processes that must live
		return
	}
	k.ending.Do(func() {
		told := false
		lastWorker := time.Now()
		k.halt()
		for tries := 0; ; tries++ {
			wait := retry.Delay(tries, time.Millisecond, lastRound)
			relatives, err := family(os.Getpid())
			if err != nil {
				k.signal(syscall.SIGKILL)
			}
			for _, r := range relatives {
				if !isResourceTracker(r) {
					lastWorker = time.Now()
					err = errors.Join(err, end(r))
				} else if time.Since(lastWorker) < trackerPatience {
					_ = syscall.Kill(r.PID, syscall.SIGCONT) // it may have exited
				} else {
					err = errors.Join(err, end(r))
				}
			}
			if err != nil && wait == lastRound && !told {
				told = true
				k.report("trouble", err)
			}
			<-time.After(wait)
		}
	})
}
