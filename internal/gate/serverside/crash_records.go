// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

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
	case v.request.Result.EndedInError: // a client may leave as soon as it reads the error
		v.Lost()
	case failed && !clientAtFault:
		v.Lost()
	case outcome.Complete && status/100 == 2:
		v.crash.completed = true
		v.clearCrashes()
		v.noteServed()
	}
}

// Lost handles a failed attempt. If the server turns out to be down, that counts as a crash for the
// request. The gates at the group's other servers are told. v may be nil.
func (v *Visit) Lost() {
	if v == nil || v.request.Digest == "" {
		return
	}
	cause := v.attempt.Cause()
	// The health checks may find a crash, and end the lease, before the attempt notices it.
	lostItsLease := errors.Is(cause, exchange.ErrLeaseOver) && v.server.status().Failed
	if cause != nil && !errors.Is(cause, exchange.ErrServerFailed) && !lostItsLease {
		return
	}
	crash, counts := v.partInCrash()
	if !counts {
		return
	}

	// Confirm the crash in the background, so that no retry waits for the health check.
	server := v.server
	server.gate.crashChecks.Go(func() {
		knownToHaveFailed := cause != nil
		if knownToHaveFailed || server.Down() {
			server.limitLoad(crash)
			v.recordCrash(crash)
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

// partInCrash returns the request's part in a crash that has just happened. It counts at most once
// for a visit.
func (v *Visit) partInCrash() (crash attempts.Crash, counts bool) {
	state := &v.server.crashes
	state.mu.Lock()
	defer state.mu.Unlock()

	now := time.Now()
	if !v.crash.counts {
		return attempts.Crash{}, false
	}
	v.crash.counts = false
	if now.After(state.graceUntil) { // this is the first request to notice
		state.load.noteCrash(now)
	}
	state.graceUntil = now.Add(crashGrace)

	cfg := v.server.gate.cfg
	isLatest := v.crash.startedLast || state.latest == v
	return attempts.Crash{
		Node:        cfg.Node,
		New:         v.hasJustBegun(now),
		StartedLast: isLatest && !cfg.Suspects.HasNewSuspect(cfg.Node, v.crash.startedAt),
		Overloaded:  state.load.wasOverloaded,
	}, true
}

// recordCrash adds this node to those whose server has crashed with the request. The record of the
// crash before may have come only after the request itself.
func (v *Visit) recordCrash(crash attempts.Crash) {
	cfg := v.server.gate.cfg
	known := cfg.Suspects.Get(v.request.Digest, time.Now())
	crashes := len(known.Nodes)
	countedForEqualRequest := crashes > len(v.crash.earlier.Nodes) && known.Nodes[crashes-1] == cfg.Node
	if countedForEqualRequest {
		return
	}

	record := known.With(crash, time.Now())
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
	var sending sync.WaitGroup
	defer sending.Wait()
	for _, node := range slices.Compact(recipients) {
		if node == "" || node == cfg.Node {
			continue
		}
		channel := cfg.Peers.Endpoint(node, s.Group, protocol.HeaderSuspect, record.Encode(time.Now()))
		sending.Go(func() {
			_, _, _ = channel.Do(context.Background(), protocol.ReportTimeout, http.MethodGet, "/", nil)
		})
	}
}
