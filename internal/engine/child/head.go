// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/peerpb"
)

const (
	// orderInterval is how often a head repeats its order, and so learns of a worker's exit.
	orderInterval = 250 * time.Millisecond
	// orderTimeout is how long a worker's node may take to respond.
	orderTimeout = 2 * time.Second
	// workerPatience is for how long a head waits for a worker until it tells an install to go on.
	workerPatience = 15 * time.Second
)

// Worker is a further rank of a server, on another host.
type Worker struct {
	NodeID string
	// Host is for messages.
	Host    string
	Command []string
}

// headState is what the head of a server across hosts wants from its workers. Child.mu guards it.
type headState struct {
	// node is zero until Connect.
	node  adapter.RankNode
	links []*link
	// former are the workers of an adopted start that the configuration no longer has.
	former []*link
	// responded has a token after each call of a worker's node, for Run.
	responded chan struct{}
	// orderID is that of the current order.
	orderID string
	// started is set if that order is to start, and not to stop.
	started bool
	// reloadsWeights is set if the next order to start has the workers restart their weights daemons.
	reloadsWeights bool
	// stopVacating ends the drain for a worker that leaves. It is nil if there is none.
	stopVacating context.CancelFunc
	// waitingSince is when the head began to wait for its workers, or zero.
	waitingSince time.Time
}

// link is a head's view of one worker.
type link struct {
	Worker
	rank int
	wake chan struct{}
	// start is the order to start it, or nil.
	start *peerpb.OrderRankRequest
	// state is its last response, or nil.
	state *peerpb.OrderRankResponse
	// exitedAt is when its rank has exited by itself, by this host's clock.
	exitedAt time.Time
	// asked is the ID of the order that was last sent, and err is why that failed.
	asked string
	err   error
}

func newLinks(workers []Worker) (links []*link) {
	for i, worker := range workers {
		links = append(links, &link{Worker: worker, rank: i + 1, wake: make(chan struct{}, 1)})
	}
	return links
}

func (l *link) String() string { return fmt.Sprintf("rank %d on %s", l.rank, l.Host) }

// obstacle says why the server cannot start yet. It is empty once the worker has carried out the
// order to stop.
func (l *link) obstacle(stopID string) string {
	switch {
	case errors.Is(l.err, hastate.ErrPrecondition):
		return "its node is not configured as this server's worker"
	case l.err != nil:
		return "its node does not respond"
	case l.state.GetLeaving():
		return "its node is stopping, or its host is being drained"
	case l.state.GetOrderId() != stopID || !l.state.GetGone():
		return "its previous process has not exited yet"
	}
	return ""
}

func (c *Child) isHead() bool { return len(c.cfg.Workers) > 0 }

// Connect implements adapter.Rank.
func (c *Child) Connect(node adapter.RankNode) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.head.node = node
	c.wakeLinks()
}

func (c *Child) wakeLinks() {
	for _, l := range slices.Concat(c.head.links, c.head.former) {
		retry.Wake(l.wake)
	}
}

// leadWorkers keeps sending the current order to each worker, until stop is called.
func (c *Child) leadWorkers() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	for _, l := range c.head.links {
		tasks.Go(func() {
			for ctx.Err() == nil {
				c.sendOrder(ctx, l)
				c.judge(ctx, l, &tasks)
				_ = retry.SleepOrWake(ctx, orderInterval, l.wake) // the loop checks ctx
			}
		})
	}
	for _, l := range c.head.former {
		tasks.Go(func() {
			for ctx.Err() == nil && !c.sendOrder(ctx, l).GetGone() {
				_ = retry.SleepOrWake(ctx, orderTimeout, l.wake) // the loop checks ctx
			}
		})
	}
	return func() {
		cancel()
		tasks.Wait()
	}
}

// sendOrder sends the current order to a worker, and records the response. It returns that, or nil.
func (c *Child) sendOrder(ctx context.Context, l *link) *peerpb.OrderRankResponse {
	c.mu.Lock()
	send := c.head.node.Order
	order := &peerpb.OrderRankRequest{Id: c.head.orderID}
	switch {
	case !c.head.started || slices.Contains(c.head.former, l):
		order.AfterId = l.state.GetOrderId()
	case l.start != nil && l.state.GetOrderId() != order.GetId():
		order = l.start
	}
	c.mu.Unlock()
	if send == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	sent := time.Now()
	state, err := send(ctx, l.NodeID, order)
	answered := sent.Add(time.Since(sent) / 2)

	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil && l.err == nil && !errors.Is(ctx.Err(), context.Canceled) {
		c.log.Warn("the node of a worker does not respond", "rank", l.rank, "host", l.Host, "error", err)
	}
	l.asked = order.GetId()
	l.err = err
	if err == nil {
		// A worker's node that has restarted may have been repaired.
		if !c.head.started && l.state.GetOrderId() == order.GetId() && state.GetOrderId() != order.GetId() {
			c.Again()
		}
		l.state = state
		l.exitedAt = answered.Add(-time.Duration(state.GetExitAgeUs()) * time.Microsecond)
	}
	// Only now can an order to stop name the worker's last one.
	isNews := state.GetOrderId() != order.GetId() && state.GetOrderId() != order.GetAfterId()
	if err == nil && isNews && !c.head.started {
		retry.Wake(l.wake)
	}
	retry.Wake(c.head.responded)
	return state
}

// judge ends the server if a worker's last response shows that its rank is lost or has to stop. A
// silent node shows nothing: its rank may work on, and otherwise the health checks will find a hang.
func (c *Child) judge(ctx context.Context, l *link, tasks *sync.WaitGroup) {
	c.mu.Lock()
	current := c.head.started && l.asked == c.head.orderID && c.state.Phase == Running
	life := c.state.Life
	state := l.state
	silent := l.err != nil
	runs := state.GetOrderId() == c.head.orderID && state.GetRunning()
	if current && !silent && runs {
		c.vacateFor(ctx, life, tasks)
	}
	c.mu.Unlock()

	switch {
	case !current:
	case state.GetLeaving() && state.GetExit() == "" && (silent || !runs):
		c.endFor(ctx, life, l)
	case silent || runs:
	case state.GetExit() != "":
		c.crashed(life, l.String()+": "+state.GetExit())
	default:
		c.crashed(life, l.String()+" is gone: its node or its host has restarted")
	}
}

// vacateFor stops the server in order while a worker wants to leave. It first waits for the requests,
// and calls the stop off if no worker wants it any more by then. mu must be held.
func (c *Child) vacateFor(ctx context.Context, life uint64, tasks *sync.WaitGroup) {
	leaving := c.leavingWorker()
	if leaving != nil && c.head.stopVacating == nil {
		node := c.head.node
		var patient context.Context
		patient, c.head.stopVacating = context.WithCancel(ctx)
		tasks.Go(func() {
			undrain, _ := node.Drain(patient) // it fails only if the wait is ended below
			defer undrain()
			if !c.isStillVacating(life) {
				return
			}
			resume := node.HandOver()
			defer resume()
			c.endFor(context.WithoutCancel(ctx), life, leaving)
		})
	}
	if c.head.stopVacating != nil && (leaving == nil || leaving.state.GetStopping()) {
		c.head.stopVacating()
	}
}

// leavingWorker returns a worker that wants to leave, preferably one whose node is stopping, or nil.
// mu must be held.
func (c *Child) leavingWorker() (leaving *link) {
	for _, l := range c.head.links {
		if l.state.GetLeaving() && (leaving == nil || l.state.GetStopping()) {
			leaving = l
		}
	}
	return leaving
}

// isStillVacating reports whether a life has to end for a worker. If not, vacateFor may begin again.
func (c *Child) isStillVacating(life uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state.Life != life || c.state.Phase != Running || c.leaving {
		return false
	}
	if c.leavingWorker() == nil {
		c.stopVacating()
		return false
	}
	return true
}

func (c *Child) stopVacating() {
	if c.head.stopVacating != nil {
		c.head.stopVacating()
		c.head.stopVacating = nil
	}
}

// endFor stops a life because a worker leaves, which is no crash.
func (c *Child) endFor(ctx context.Context, life uint64, leaving *link) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.StopTimeout+killPatience)
	defer cancel()
	if s, _ := c.State(); s.Life == life {
		_ = c.End(ctx, c.cfg.StopTimeout, leaving.String()+" has to stop") // status shows one that does not exit
	}
}

// orderStop has the workers kill their ranks. mu must be held.
func (c *Child) orderStop() {
	c.head.orderID = newOrderID()
	c.head.started = false
	c.stopVacating()
	c.wakeLinks()
}

// orderStart has the workers start their ranks, with the head's model. They must have carried out the
// order to stop. mu must be held.
func (c *Child) orderStart() {
	id := newOrderID()
	for _, l := range c.head.links {
		command, _ := fill(l.Command, c.model) // New and Use have checked it
		l.start = &peerpb.OrderRankRequest{Id: id, AfterId: c.head.orderID, Command: command}
		l.start.ReloadWeights = c.head.reloadsWeights
		for _, variable := range os.Environ() {
			if own, ok := strings.CutPrefix(variable, adapter.RankVariable(l.rank, "")); ok {
				l.start.Variables = append(l.start.Variables, own)
			}
		}
	}
	c.head.orderID = id
	c.head.reloadsWeights = false
	c.head.started = true
	c.wakeLinks()
}

// awaitWorkers waits until every worker responds, and has no rank left. mu must be held; it is
// released during the wait.
func (c *Child) awaitWorkers(ctx context.Context) {
	if !c.isHead() {
		return
	}
	// Only a new order shows that no worker has been lost since the last one.
	c.orderStop()
	c.head.waitingSince = time.Now()
	defer func() { c.head.waitingSince = time.Time{} }()
	for ctx.Err() == nil && !c.leaving && !c.state.Suspended {
		reason := c.workerObstacle()
		if reason == "" {
			return
		}
		if reason != c.state.Reason && time.Since(c.head.waitingSince) > 2*orderInterval {
			c.log.Info(reason)
			c.set(func(s *State) {
				s.Phase = Gone
				s.Reason = reason
				s.Next = ""
			})
		}
		c.awaitResponse(ctx)
	}
}

// awaitResponse waits for the next call of a worker's node to end. mu must be held; it is released
// meanwhile.
func (c *Child) awaitResponse(ctx context.Context) {
	c.mu.Unlock()
	defer c.mu.Lock()
	_ = retry.SleepOrWake(ctx, orderTimeout, c.head.responded) // the callers check ctx
}

// workerObstacle says which worker the next start waits for, or is empty. mu must be held.
func (c *Child) workerObstacle() string {
	for _, l := range c.head.links {
		if why := l.obstacle(c.head.orderID); why != "" {
			return fmt.Sprintf("waiting for %s: %s", l, why)
		}
	}
	return ""
}

// missesWorker reports whether the next start waits for a host that is down or drained. mu must be
// held.
func (c *Child) missesWorker() bool {
	return slices.ContainsFunc(c.head.links, func(l *link) bool { return l.err != nil || l.state.GetLeaving() })
}

// withSilentWorker adds to the reason for a server's trouble that a worker's node does not respond.
func (c *Child) withSilentWorker(reason string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.head.links {
		if l.err != nil && l.state != nil {
			return fmt.Sprintf("the node of %s does not respond; %s", l, reason)
		}
	}
	return reason
}

// stopWorkers ends the other ranks once the head's own is gone, and waits a moment for those whose
// nodes respond. If no order will follow this last one, it also waits for the others.
func (c *Child) stopWorkers(last bool) {
	ctx, cancel := context.WithTimeout(context.Background(), killPatience)
	defer cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.orderStop()
	remains := func(l *link) bool {
		stopped := l.state.GetOrderId() == c.head.orderID && l.state.GetGone()
		return !stopped && (last || l.asked != c.head.orderID || l.err == nil)
	}
	for ctx.Err() == nil && slices.ContainsFunc(c.head.links, remains) {
		c.awaitResponse(ctx)
	}
}

// firstExit returns the worker whose rank exited before any other of this life, or nil. The other
// ranks often follow within moments. mu must be held.
func (c *Child) firstExit() (first *link) {
	earliest := c.state.killedAt
	for _, l := range c.head.links {
		if l.state.GetExit() != "" && l.exitedAt.After(c.began) && l.exitedAt.Before(earliest) {
			first = l
			earliest = l.exitedAt
		}
	}
	return first
}

// workerCheckFailure says why a worker's rank would not start again, or is empty.
func (c *Child) workerCheckFailure() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.head.links {
		if failure := l.state.GetCheckFailure(); failure != "" {
			return l.String() + ": " + failure
		}
	}
	return ""
}

// ReleasedRanks is the part of Released about a server across hosts.
type ReleasedRanks struct {
	// OrderID is that of the order that started the ranks.
	OrderID string
	// Head is set by a worker, and Workers by a head.
	Head    string   `json:",omitempty"`
	Workers []Worker `json:",omitempty"`
}

// releasedRanks returns nil for a server on one host. mu must be held.
func (c *Child) releasedRanks() *ReleasedRanks {
	switch {
	case c.isHead():
		return &ReleasedRanks{OrderID: c.head.orderID, Workers: c.cfg.Workers}
	case c.IsWorker():
		return &ReleasedRanks{OrderID: c.worker.orderID, Head: c.cfg.Head.NodeID}
	}
	return nil
}

// adoptRanks continues the start of the previous process, and reports whether the ranks are still
// configured in the same way. mu must be held.
func (c *Child) adoptRanks(r *ReleasedRanks) (same bool) {
	if r == nil {
		return !c.isHead() && !c.IsWorker()
	}
	c.worker.orderID = r.OrderID
	c.worker.heard = time.Now()
	c.head.orderID = r.OrderID
	c.head.started = true
	c.head.former = slices.DeleteFunc(newLinks(r.Workers), func(l *link) bool {
		return slices.ContainsFunc(c.cfg.Workers, func(w Worker) bool { return w.NodeID == l.NodeID })
	})
	return r.Head == c.cfg.Head.NodeID && slices.EqualFunc(r.Workers, c.cfg.Workers, func(a, b Worker) bool {
		return a.NodeID == b.NodeID && slices.Equal(a.Command, b.Command)
	})
}
