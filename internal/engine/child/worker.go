// SPDX-License-Identifier: Apache-2.0

package child

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
)

// headPatience is for how long a worker that is about to stop waits for a silent head. It covers a
// reload of the head's node.
const headPatience = 10 * time.Second

// Head makes a server a worker: a rank that only the node of rank 0 starts and stops. That node also
// sends the command, so the worker's own Config.Command is only checked.
type Head struct {
	// NodeID is empty unless the server is a worker.
	NodeID string
	// Variables are those of this process that the head's replace.
	Variables []string
}

// workerState is what a worker knows about its orders. Child.mu guards it.
type workerState struct {
	// orderID is that of the last order that it accepted. No head knows that of a new process.
	orderID string
	// due is an accepted order to start that has not been carried out yet, or nil.
	due *peerpb.OrderRankRequest
	// heard is when the head last called.
	heard time.Time
	// vacating counts the calls of Vacate that have not been undone.
	vacating int
	// stopping is set once the node is about to stop.
	stopping bool
	// exit is how the rank of the last start ended by itself, at exitedAt. It is empty otherwise.
	exit     string
	exitedAt time.Time
}

// IsWorker reports whether another node starts and stops the server.
func (c *Child) IsWorker() bool { return c.cfg.Head.NodeID != "" }

// Obey implements adapter.Rank. An order takes effect only if it names the one before it, so that
// one that was delayed can neither start an old rank nor stop a new one.
func (c *Child) Obey(sender string, order *peerpb.OrderRankRequest) (*peerpb.OrderRankResponse, error) {
	if !c.IsWorker() || sender != c.cfg.Head.NodeID {
		return nil, fmt.Errorf("%w: this node is not configured as a worker of %s", hastate.ErrPrecondition, sender)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &c.worker
	if c.leaving && w.vacating == 0 {
		return nil, errors.New("this node is reloading or stopping")
	}
	w.heard = time.Now()

	switch {
	case order.GetAfterId() != w.orderID:
	case len(order.GetCommand()) == 0:
		w.orderID = order.GetId()
		w.due = nil
		c.killRank()
	case c.rankIsGone() && w.vacating == 0:
		w.orderID = order.GetId()
		w.exit = ""
		c.weightsAreSuspect = order.GetReloadWeights()
		c.set(func(*State) { w.due = order })
	}

	state := &peerpb.OrderRankResponse{
		OrderId:      w.orderID,
		Running:      w.due != nil || c.state.Phase == Running,
		Gone:         c.rankIsGone(),
		Leaving:      w.vacating > 0,
		Stopping:     w.stopping,
		CheckFailure: c.cfg.Check.Failure(),
	}
	if w.exit != "" {
		state.Exit = w.exit
		state.ExitAgeUs = time.Since(w.exitedAt).Microseconds()
		state.Output = c.tail.excerpt()
	}
	return state, nil
}

// rankIsGone reports whether nothing runs, or is about to. mu must be held.
func (c *Child) rankIsGone() bool { return c.state.Phase == Gone && c.worker.due == nil }

// killRank kills a running rank, and does not wait. mu must be held.
func (c *Child) killRank() {
	if c.state.Phase != Running {
		return
	}
	c.set(func(s *State) {
		s.Phase = Ending
		s.Ordered = true
		s.killedAt = time.Now()
		s.Reason = "the head has stopped all ranks"
	})
	c.now.signal(syscall.SIGKILL)
}

// work is the loop of Run for a worker. It starts one process for each order, and none by itself.
func (c *Child) work(ctx context.Context) {
	for ctx.Err() == nil {
		c.mu.Lock()
		for c.now == nil && (c.worker.due == nil || c.leaving) && ctx.Err() == nil {
			c.awaitNews(ctx)
		}
		if c.now == nil && ctx.Err() != nil {
			c.mu.Unlock()
			return
		}
		if c.weightsAreSuspect {
			c.mu.Unlock()
			c.dropSuspectWeights()
			continue
		}
		how, ordered, started := c.launch(ctx)
		if !started {
			return
		}
		c.dropSuspectWeights()
		if ordered {
			c.log.Info("the model server was stopped", "reason", how.Reason)
		} else {
			c.log.Warn("the model server exited", "reason", c.withLastWords(how.Reason))
			c.cfg.Check.Soon()
		}
	}
}

// awaitNews waits until the state changes, or ctx ends. mu must be held; it is released meanwhile.
func (c *Child) awaitNews(ctx context.Context) {
	changed := c.news
	c.mu.Unlock()
	select {
	case <-changed:
	case <-ctx.Done():
	}
	c.mu.Lock()
}

// noteRankExit records for the head that the rank has ended by itself. mu must be held.
func (c *Child) noteRankExit(reason string) {
	if !c.IsWorker() {
		return
	}
	if c.worker.exit == "" {
		c.worker.exitedAt = time.Now()
	}
	c.worker.exit = reason
}

// withLastWords adds the likely cause to the reason for an exit, for the node's log.
func (c *Child) withLastWords(reason string) string {
	lines := c.tail.lines()
	if words := cmp.Or(exceptionIn(lines), lastError(lastLines(lines))); words != "" {
		reason += "; its last words: " + input.Clean(words, maxCause)
	}
	return reason
}

// lastError returns the last line that reports an error, or else the last line.
func lastError(lines []string) string {
	for _, line := range slices.Backward(lines) {
		if errorWord.MatchString(line) {
			return line
		}
	}
	return errorIn(lines)
}

// rankEnviron returns the environment for an order to start.
func (c *Child) rankEnviron(order *peerpb.OrderRankRequest) []string {
	own := slices.DeleteFunc(c.inheritedEnviron(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return slices.Contains(c.cfg.Head.Variables, name)
	})
	return append(own, order.GetVariables()...)
}

// Vacate has the head move the server's requests elsewhere and stop all ranks, and waits for that. It
// does not wait for a silent head. The worker starts no rank until undo is called.
func (c *Child) Vacate(ctx context.Context) (undo func(), err error) {
	c.update(func(*State) { c.worker.vacating++ })
	undo = func() { c.update(func(*State) { c.worker.vacating-- }) }
	err = retry.Poll(ctx, orderInterval/2, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.rankIsGone() || time.Since(c.worker.heard) > headPatience
	})
	if err != nil {
		return undo, errors.New("requests are running on its head " + c.cfg.Head.NodeID)
	}
	return undo, nil
}

// VacateToStop is Vacate for a node that stops. The head then waits for its requests no longer than in a
// stop of its own node.
func (c *Child) VacateToStop(ctx context.Context) error {
	c.log.Info("stopping: waiting for the head to hand over and to stop all ranks", "head", c.cfg.Head.NodeID)
	c.update(func(*State) { c.worker.stopping = true })
	_, err := c.Vacate(ctx)
	return err
}

// newOrderID returns an ID that no other order has.
func newOrderID() string { return rand.Text() }
