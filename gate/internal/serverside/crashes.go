// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/suspects"
	"github.com/hastate/hastate/internal/base/retry"
)

// Each crash of a server counts for all of its requests. One that was there for two is a suspect, and
// suspects start one at a time. If the server then crashes in a suspect's turn, that one is the cause.

const (
	// crashGrace is how long after a lost attempt a server may be dead without health checks knowing
	// it. A request that comes in that time is not counted.
	crashGrace = 2 * time.Second
	// turnTime is how long after its start a suspect keeps the next one waiting.
	turnTime = 2 * time.Second
	// maxTurnWait is after how long a suspect starts without a turn.
	maxTurnWait = 30 * time.Second
	// turnPoll is how often a waiting suspect checks for its turn.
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
	// suspects are the running ones, in the order of their start.
	suspects []*Visit
}

// crashFacts is what a visit knows about its part in a crash.
type crashFacts struct {
	// startedAt is when the server got the request. It is zero if no crash counts for it.
	startedAt time.Time
	// earlier is the request's record at that time.
	earlier suspects.Record
	// soleStart is crashes.started at that time if the server had no other request, and otherwise 0.
	soleStart uint64
	// hasTurn is set for a suspect that has started in its turn.
	hasTurn bool
}

// awaitTurn returns when the server may get the request. Only a suspect has to wait.
func (v *Visit) awaitTurn(ctx context.Context) {
	if v.request.Info.SkipsEngine || v.request.Length == 0 {
		return
	}
	record := v.request.Config.Suspects.Get(v.request.Digest, time.Now())
	if record.Level() == suspects.Clear {
		v.noteStart(record, false)
		return
	}

	// In the server's queue, a suspect would start at an unknown time.
	tookTurn := retry.PollFor(ctx, maxTurnWait, turnPoll, func() bool {
		return v.server.status().Queued == 0 && v.noteStart(record, true)
	})
	if !tookTurn && ctx.Err() == nil {
		v.noteStart(record, false)
	}
}

// noteStart records that the server gets the request now. With needsTurn it does nothing, and returns
// false, during the turn of another suspect.
func (v *Visit) noteStart(record suspects.Record, needsTurn bool) bool {
	count := v.server.Count()
	state := &v.server.crashes
	state.mu.Lock()
	defer state.mu.Unlock()

	now := time.Now()
	if needsTurn && slices.ContainsFunc(state.suspects, func(other *Visit) bool { return other.inTurn(now) }) {
		return false
	}
	state.started++
	v.crash = crashFacts{earlier: record, hasTurn: needsTurn}
	if now.After(state.graceUntil) {
		v.crash.startedAt = now
	}
	if count.Leased+count.Balanced+count.Unleased == 1 {
		v.crash.soleStart = state.started
	}
	if record.Level() != suspects.Clear {
		state.suspects = append(state.suspects, v)
	}
	return true
}

// inTurn reports whether it is the visit's turn. The caller holds crashes.mu.
func (v *Visit) inTurn(now time.Time) bool {
	return v.crash.hasTurn && now.Sub(v.crash.startedAt) < turnTime
}

// endTurn lets the next suspect start.
func (v *Visit) endTurn() {
	if v.crash.earlier.Level() == suspects.Clear {
		return
	}
	state := &v.server.crashes
	state.mu.Lock()
	defer state.mu.Unlock()
	state.suspects = slices.DeleteFunc(state.suspects, func(other *Visit) bool { return other == v })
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
	counts = !v.crash.startedAt.IsZero() && !v.crashCounted
	if !counts {
		return false, false
	}
	v.crashCounted = true
	state.graceUntil = now.Add(crashGrace)

	ranAlone := v.crash.soleStart == state.started
	return true, ranAlone || v.inTurn(now)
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
	gate.crashChecks.Go(func() { v.server.publish(suspects.Record{ID: old.ID}, old.Nodes) })
}

// publish stores a record, and sends it to the given nodes and to those of the group's ready
// servers.
func (s *Server) publish(record suspects.Record, nodes []string) {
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
