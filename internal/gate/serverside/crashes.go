// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// Each crash of a server counts for all of its requests. One that was there for two is a suspect, and
// suspects start one at a time. If the server then crashes in a suspect's turn, that one is the cause.

const (
	// crashGrace is how long after a lost attempt a server may be dead without health checks knowing
	// it. A request that comes in that time is not counted.
	crashGrace = 2 * time.Second
	// streamTurn is how long a suspect's stream must flow to end its turn.
	streamTurn = 500 * time.Millisecond
	// silentTurn is how long the turn of a suspect lasts that is not streamed, once it has a slot.
	silentTurn = 2 * time.Second
	// maxTurn is how long a turn lasts if nothing shows that the suspect has started.
	maxTurn = time.Minute
	// maxTurnWait is after how long a request starts without waiting for turns.
	maxTurnWait = 5 * time.Minute
	// turnPoll is how often a waiting request checks the turns.
	turnPoll = 50 * time.Millisecond
)

// crashes is what a server's gate needs to find the request that crashes it.
type crashes struct {
	// mu guards the fields below.
	mu sync.Mutex
	// started counts the requests that the server has got.
	started uint64
	// graceUntil is the end of the latest crashGrace.
	graceUntil time.Time
	// inTurn is the suspect that has started last, until it has ended its turn. It may be nil.
	inTurn *Visit
	// startedAt is the earliest time at which that one can have left the server's queue.
	startedAt time.Time
	// showsQueue is set if the server reports its queue.
	showsQueue bool
	// waiting counts the suspects that wait for their turn.
	waiting int
	// full is set if the server has had a queue while they waited. Other requests then wait for their turns.
	full bool
}

// crashFacts is what a visit knows about its part in a crash.
type crashFacts struct {
	// counts is set if the server has got the request, and was not known to have just crashed.
	counts bool
	// earlier is the request's record at that time.
	earlier attempts.SuspectRecord
	// soleStart is crashes.started at that time if the server had no other request, and otherwise 0.
	soleStart uint64
	// firstOutput is when a suspect had its first output, or zero.
	firstOutput time.Time
	// endedInTurn is set if the visit has ended before its turn did.
	endedInTurn bool
}

// awaitTurn returns when the server may get the request.
func (v *Visit) awaitTurn(ctx context.Context) {
	if v.request.Info.SkipsEngine || v.request.Length == 0 {
		return
	}
	v.crash = crashFacts{earlier: v.request.Config.Suspects.Get(v.request.Digest, time.Now())}
	if v.isSuspect() {
		v.server.crashes.addWaiting(1)
		defer v.server.crashes.addWaiting(-1)
	}
	if !v.tryStart() {
		retry.PollFor(ctx, maxTurnWait, turnPoll, v.tryStart)
	}
}

func (v *Visit) isSuspect() bool { return v.crash.earlier.Level() != attempts.Clear }

func (c *crashes) addWaiting(change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting += change
}

// noteQueue records what a status says about the server's own queue. The suspect may be in it.
func (c *crashes) noteQueue(status InstanceStatus) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.showsQueue = status.Steps > 0 && !status.Coarse
	if status.Queued > 0 && c.whoseTurn(now) != nil {
		c.startedAt = now
	}
	c.full = c.full || (status.Queued > 0 && c.waiting > 0)
}

// whoseTurn returns the suspect whose turn it is, or nil. The caller holds mu.
func (c *crashes) whoseTurn(now time.Time) *Visit {
	length := maxTurn
	if c.inTurn != nil && !c.inTurn.request.Info.Streams && c.showsQueue {
		length = silentTurn
	}
	if now.Sub(c.startedAt) >= length {
		c.inTurn = nil
	}
	return c.inTurn
}

// tryStart reports whether the server may get the request now, and records it if so.
func (v *Visit) tryStart() bool {
	state := &v.server.crashes
	if v.isSuspect() {
		state.noteQueue(v.server.status())
	}
	count := v.server.Count()

	state.mu.Lock()
	defer state.mu.Unlock()
	now := time.Now()
	if state.waiting == 0 && state.whoseTurn(now) == nil {
		state.full = false
	}
	switch {
	case v.isSuspect() && state.whoseTurn(now) == nil:
		state.inTurn = v
		state.startedAt = now
	case v.isSuspect(), state.full:
		return false
	}

	state.started++
	v.crash.counts = now.After(state.graceUntil)
	if count.Leased+count.Balanced+count.Unleased == 1 {
		v.crash.soleStart = state.started
	}
	return true
}

// noteSuspectOutput ends the turn of a suspect whose output has flowed for a while.
func (v *Visit) noteSuspectOutput() {
	switch {
	case v.crash.firstOutput.IsZero():
		v.crash.firstOutput = time.Now()
	case time.Since(v.crash.firstOutput) >= streamTurn:
		v.endTurn()
	}
}

// endTurn lets the next suspect start, and reports whether it was still the visit's turn.
func (v *Visit) endTurn() bool {
	if !v.isSuspect() {
		return false
	}
	state := &v.server.crashes
	state.mu.Lock()
	defer state.mu.Unlock()
	if state.whoseTurn(time.Now()) != v {
		return false
	}
	state.inTurn = nil
	return true
}

// Ending tells the crash guard how the request has ended, if v is its last visit. A failure may
// count as a crash, and a success erases the request's earlier crashes. It must precede End, which
// lets the next request in. v may be nil.
func (v *Visit) Ending(outcome exchange.Outcome) {
	if v == nil {
		return
	}
	status := v.request.Result.Status
	clientAtFault := !outcome.Waiting || v.request.Slow.Load()
	noResponse := status == 0
	failed := !outcome.Complete || noResponse || status >= http.StatusInternalServerError

	switch {
	case failed && !clientAtFault:
		v.Lost()
	case outcome.Complete && status/100 == 2:
		v.clearCrashes()
	}
}

// Lost handles a failed attempt. If the server turns out to be down, that counts as a crash for the
// request. The gates at the group's other servers are told, and any other gate learns it from their
// refusals. v may be nil.
func (v *Visit) Lost() {
	if v == nil || v.request.Digest == "" {
		return
	}
	cause := v.attempt.Cause()
	if cause != nil && !errors.Is(cause, exchange.ErrServerFailed) {
		return
	}
	counts, singledOut := v.partInCrash()
	if !counts {
		return
	}

	// Confirm the crash in the background, so that no retry waits for the health check.
	server := v.server
	server.gate.crashChecks.Go(func() {
		knownToHaveFailed := cause != nil
		if knownToHaveFailed || server.Down() {
			v.recordCrash(singledOut)
		}
	})
}

// Down reports whether the server fails a health check now. One that only blocks while it works does not.
func (s *Server) Down() bool {
	channel := s.channel()
	channel.Header.Set(protocol.HeaderGroup, s.Group)
	channel.Checks = &s.gate.cfg.HealthChecks
	health := channel.Health(context.Background())
	return health >= http.StatusInternalServerError && health != http.StatusGatewayTimeout
}

// partInCrash reports whether a crash that has just happened counts for the request, and whether no
// other request could have caused it. It counts at most once for a visit.
func (v *Visit) partInCrash() (counts, singledOut bool) {
	state := &v.server.crashes
	state.mu.Lock()
	defer state.mu.Unlock()

	now := time.Now()
	if !v.crash.counts {
		return false, false
	}
	v.crash.counts = false
	state.graceUntil = now.Add(crashGrace)

	ranAlone := v.crash.soleStart == state.started
	return true, ranAlone || v.crash.endedInTurn || state.whoseTurn(now) == v
}

// recordCrash adds this node to those whose server has crashed with the request. The record of the
// crash before may have come only after the request itself.
func (v *Visit) recordCrash(singledOut bool) {
	cfg := v.server.gate.cfg
	known := cfg.Suspects.Get(v.request.Digest, time.Now())
	crashes := len(known.Nodes)
	countedForEqualRequest := crashes > len(v.crash.earlier.Nodes) && known.Nodes[crashes-1] == cfg.Node
	if known.Refused || countedForEqualRequest {
		return
	}

	record := known.With(cfg.Node, singledOut, time.Now())
	record.Group = v.server.Group
	record.Key = v.request.KeyName
	v.server.publish(record, record.Nodes)
}

// clearCrashes erases the record of a request that has succeeded.
func (v *Visit) clearCrashes() {
	gate := v.server.gate
	old := gate.cfg.Suspects.Get(v.request.Digest, time.Now())
	if len(old.Nodes) == 0 {
		return
	}
	gate.crashChecks.Go(func() { v.server.publish(attempts.SuspectRecord{ID: old.ID}, old.Nodes) })
}

// publish stores a record, and sends it to the given nodes and to those of the group's ready
// servers.
func (s *Server) publish(record attempts.SuspectRecord, nodes []string) {
	cfg := s.gate.cfg
	cfg.Suspects.Put(record, time.Now())

	recipients := slices.Concat(nodes, cfg.Cluster.Standbys(s.Group))
	recipients = append(recipients, cfg.Cluster.Primary(s.Group).Node)
	slices.Sort(recipients)
	for _, node := range slices.Compact(recipients) {
		if node == "" || node == cfg.Node {
			continue
		}
		channel := cfg.Peers.Endpoint(node, s.Group, protocol.HeaderSuspect, record.Encode(time.Now()))
		s.gate.crashChecks.Go(func() {
			_, _, _ = channel.Do(context.Background(), protocol.ReportTimeout, http.MethodGet, "/", nil)
		})
	}
}
