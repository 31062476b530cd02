// SPDX-License-Identifier: Apache-2.0

package child

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/priority"
)

const (
	// outputPatience is for output that somebody else still holds the pipe of.
	outputPatience = time.Second
	// orderPatience is how long an order waits for a keeper that hangs: the end of a lease waits,
	// too.
	orderPatience = 2 * time.Millisecond
	orderTries    = 3
	// killPatience is how long a node that stops waits for processes that were killed.
	killPatience = 5 * time.Second
)

// life is one keeper with one server, from the start until nothing is left of it.
type life struct {
	keeper  *os.Process
	command []string
	// orders go to the keeper; closed, it is one to end everything.
	orders  *os.File
	reports *os.File
	// terminate sends SIGTERM only once. A second one makes llama-server exit without cleaning up.
	terminate sync.Once
	// gone is closed when nothing is left.
	gone chan struct{}
	// output is what the server prints. released is closed when this process no longer reads the
	// pipes.
	output   *os.File
	released chan struct{}
	// awaitsConfinement is set if an earlier process has started it without that.
	awaitsConfinement bool
}

func newLife(keeper *os.Process, command []string, orders, reports, output *os.File) *life {
	return &life{
		keeper:   keeper,
		command:  command,
		orders:   orders,
		reports:  reports,
		output:   output,
		gone:     make(chan struct{}),
		released: make(chan struct{}),
	}
}

// begin starts a keeper, which starts the server. mu must be held.
func (c *Child) begin() (*life, error) {
	command, err := c.command()
	path := c.path
	environ := append(c.inheritedEnviron(), c.briefingEnviron()...)
	if order := c.worker.due; order != nil {
		c.worker.due = nil
		command = order.GetCommand()
		environ = c.rankEnviron(order)
		path, err = exec.LookPath(command[0])
	}
	if err != nil {
		return nil, err
	}
	theirOrders, orders, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create pipe: %w", err)
	}
	defer func() { _ = theirOrders.Close() }()
	reports, theirReports, err := os.Pipe()
	if err != nil {
		_ = orders.Close()
		return nil, fmt.Errorf("create pipe: %w", err)
	}
	defer func() { _ = theirReports.Close() }()
	output, theirOutput, err := os.Pipe()
	if err != nil {
		_ = orders.Close()
		_ = reports.Close()
		return nil, fmt.Errorf("create pipe: %w", err)
	}
	defer func() { _ = theirOutput.Close() }()
	cmd := exec.Command("/proc/self/exe") //nolint:gosec // it is this program
	cmd.Args = append([]string{keeperName, c.cfg.Mark, strconv.Itoa(priority.Original()), path}, command...)
	cmd.Env = slices.Concat(environ, c.rankHostsEnviron(), c.confinementEnviron())
	cmd.ExtraFiles = c.gpus.passOn(theirOrders, theirReports)
	// A Ctrl-C at the terminal is for the node.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// One pipe: the order is kept.
	cmd.Stdout = theirOutput
	cmd.Stderr = theirOutput
	if err := cmd.Start(); err != nil {
		_ = orders.Close()
		_ = reports.Close()
		_ = output.Close()
		return nil, fmt.Errorf("start the hanode watchdog process for the model server: %w", err)
	}
	return newLife(cmd.Process, command, orders, reports, output), nil
}

// live starts the server and returns when nothing is left of it. started is false if there is
// to be no start any more.
func (c *Child) live(ctx context.Context) (how *EndedError, ordered, started bool) {
	c.mu.Lock()
	if c.now != nil {
		return c.launch(ctx)
	}
	if c.gpus != nil && !c.gpus.isHeld() { // it has ended in its sleep
		c.state.Suspended = true
	}
	for ready := false; !ready; ready = !c.state.Suspended && !c.leaving && ctx.Err() == nil {
		c.endTurn()
		if !c.awaitResume(ctx) || c.leaving {
			c.mu.Unlock()
			<-ctx.Done()
			return nil, false, false
		}
		c.awaitWorkers(ctx)
		c.awaitTurn(ctx)
	}
	defer c.endTurn()
	return c.launch(ctx)
}

// launch starts the server unless Adopt has taken one over, and supervises it. mu must be held, and
// is released.
func (c *Child) launch(ctx context.Context) (how *EndedError, ordered, started bool) {
	if l, s := c.now, c.state; l != nil {
		c.mu.Unlock()
		return c.supervise(ctx, l, s.Phase == Ending)
	}
	c.fresh = false
	c.tail.reset()
	l, err := c.begin()
	if err != nil {
		c.noteRankExit(err.Error())
		c.mu.Unlock()
		return &EndedError{Code: 127, Reason: err.Error()}, false, true
	}
	c.now = l
	c.began = time.Now()
	c.history.Started()
	c.orderStart()
	c.set(func(s *State) { *s = State{Phase: Running, Life: s.Life + 1, Model: c.model, lastExit: s.Reason} })
	c.mu.Unlock()
	return c.supervise(ctx, l, false)
}

// supervise is the rest of live, once the server runs. It stops an outdated one at once.
func (c *Child) supervise(ctx context.Context, l *life, outdated bool) (how *EndedError, ordered, started bool) {
	var stopping, printing sync.WaitGroup
	defer stopping.Wait()
	over, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	printing.Go(func() { _, _ = io.Copy(io.MultiWriter(&c.tail, cmp.Or(c.cfg.Output, io.Discard)), l.output) })
	stopping.Go(func() {
		if outdated {
			c.stop(over, l)
		}
		select {
		case <-over.Done():
		case <-ctx.Done():
			c.stop(over, l)
		}
	})
	stopping.Go(func() { c.watchDaemon(over) })
	how, released := c.follow(l)
	patience := outputPatience
	if released {
		patience = 0
	}
	_ = l.output.SetReadDeadline(time.Now().Add(patience))
	printing.Wait()
	if out, ok := c.cfg.Output.(*lines); ok && len(out.buf) > 0 {
		_ = out.flush() // the last words may have no end
	}
	if released {
		cancel()
		stopping.Wait()
		close(l.released)
		return nil, false, false
	}
	exit, err := l.keeper.Wait() // it fails for an adopted keeper, which is not our child
	ended, _ := c.State()        // clear may replace the reason
	if err == nil && !exit.Success() {
		c.log.Warn("the hanode watchdog process failed; killing the remaining model server processes",
			"error", exit.String())
	}
	allReaped := err == nil && exit.Success() && c.container == nil
	none := allReaped || c.clear(ctx)
	_ = l.orders.Close()
	_ = l.reports.Close()
	_ = l.output.Close()
	c.mu.Lock()
	if err == nil {
		c.spent += exit.UserTime() + exit.SystemTime()
	}
	ordered = c.state.Ordered
	if !ordered && ended.Phase == Ending {
		how.Reason = ended.Reason // why it was ended, if it was
	}
	if !ordered {
		c.noteRankExit(how.Reason)
	}
	if ended.killedFailing {
		c.history.Crashed(ended.Reason, c.tail.excerpt(), true)
	} else if ordered {
		c.history.Stopped(ended.Reason)
	}
	if none {
		c.now = nil
		c.set(func(s *State) {
			s.Phase = Gone
			s.Reason = how.Reason
		})
		close(l.gone)
	}
	c.mu.Unlock()
	if none {
		c.removeSharedMemory(c.cfg.Mark)
	}
	if !allReaped {
		c.awaitFreeMemory(ctx)
	}
	return how, ordered, true
}

// stop ends the server because the node stops. What the kernel does not end is left to it.
func (c *Child) stop(ctx context.Context, l *life) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.StopTimeout+killPatience)
	defer cancel()
	if err := c.End(ctx, c.cfg.StopTimeout, "the node is stopping"); err != nil {
		_ = l.keeper.Kill()
		if errors.Is(err, context.DeadlineExceeded) {
			c.log.Error("the node is stopping although the model server has not exited", "error", err)
		}
	}
}

// follow reads the keeper's reports until it ends, or is released.
func (c *Child) follow(l *life) (how *EndedError, released bool) {
	how = &EndedError{Code: 127, Reason: "the model server's hanode watchdog process was killed"}
	lines := bufio.NewScanner(l.reports)
	for lines.Scan() {
		what, detail, _ := strings.Cut(lines.Text(), " ")
		switch what {
		case "started":
			c.log.Info("started the model server", "pid", detail, "command", c.cfg.Command[0])
		case "ended":
			status, _ := strconv.ParseUint(detail, 10, 32) // our own keeper has written it
			how.Code, how.Reason = exitCode(syscall.WaitStatus(status))
			c.update(func(s *State) {
				if s.Phase == Running {
					s.Phase = Ending
					s.killedAt = time.Now() // the keeper kills what is left
					s.Reason = how.Reason
					c.noteRankExit(how.Reason)
				}
			})
		case "expired":
			c.log.Error("the hanode watchdog process killed the model server: " +
				"the lease expired and this node did not stop the server in time")
			c.update(func(s *State) {
				if s.Phase == Running {
					s.Phase = Ending
					s.Ordered = true
					s.Reason = "the lease expired"
				}
			})
		case "failed":
			how.Reason = "the model server could not be started: " + detail
		case "gap":
			c.log.Warn("this host limits the model server's confinement", "detail", detail)
		case "trouble":
			c.log.Warn("error while supervising the model server", "error", detail)
		}
	}
	return how, errors.Is(lines.Err(), os.ErrDeadlineExceeded)
}

// end ends the server, with SIGTERM first if there is grace, and waits until nothing is left or
// ctx ends.
func (l *life) end(ctx context.Context, grace time.Duration) error {
	if grace > 0 {
		l.terminate.Do(func() { l.signal(syscall.SIGTERM) })
		l.signal(syscall.SIGCONT) // one that is stopped does not hear the other
		select {
		case <-l.gone:
			return nil
		case <-ctx.Done():
			l.signal(syscall.SIGKILL) // nobody would do it later, and one that ignores the other signal is in the way
			return ctx.Err()
		case <-time.After(grace):
		}
	}
	l.signal(syscall.SIGKILL)
	select {
	case <-l.gone:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// signal has the keeper pass on a signal; it may have ended.
func (l *life) signal(s syscall.Signal) {
	_ = l.keeper.Signal(syscall.SIGCONT) // all processes of the node may have received SIGSTOP
	l.order(newOrder(orderSignal, int64(s)))
}

// order writes to the keeper. The pipe has room for thousands of orders: only a keeper that hangs
// does not take one.
func (l *life) order(o order) {
	for range orderTries {
		_ = l.orders.SetWriteDeadline(time.Now().Add(orderPatience))
		// On a busy machine the time may be up before the first try.
		if _, err := l.orders.Write(o[:]); !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
	}
}
