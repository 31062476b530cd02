// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/suspects"
)

// crashGrace is how long after a lost attempt a server may be dead without health checks knowing
// it.
const crashGrace = 2 * time.Second

// noteIfAlone records whether an admitted attempt is the only one at the server. Lost needs that to
// blame a crash on the request. It ignores requests that do not use the engine.
func (v *Visit) noteIfAlone() {
	if v.request.Info.SkipsEngine || v.request.Length == 0 {
		return
	}
	entered := v.server.entered.Add(1)
	count := v.server.Count()
	alone := count.Leased+count.Balanced+count.Unleased == 1
	// During the grace after a lost attempt, the server may have been dead before this one came.
	if alone && time.Now().UnixNano() > v.server.crashGraceUntil.Load() {
		v.soleEntry = entered
	}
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
	case !outcome.Waiting && v.outputs == 0:
		v.noteAbandoned()
	}
}

// Lost handles a failed attempt that may have crashed the server. It records a crash against the
// request only if the attempt ran alone and the server is down: nothing else shows that a request
// is the cause. The gates at the group's other servers are told, and any other gate learns it from
// their refusals. v may be nil.
func (v *Visit) Lost() {
	if v == nil || v.request.Digest == "" {
		return
	}
	server := v.server
	cause := v.attempt.Cause()
	soleEntry := v.soleEntry

	// Blame this attempt at most once, and none that begins while the server may already be dead.
	v.soleEntry = 0
	server.crashGraceUntil.Store(time.Now().Add(crashGrace).UnixNano())

	// It ran alone if it was alone when it entered, and no attempt has entered since.
	ranAlone := soleEntry != 0 && server.entered.Load() == soleEntry
	canceledForOtherReason := cause != nil && !errors.Is(cause, exchange.ErrServerFailed)
	if !ranAlone || canceledForOtherReason {
		return
	}

	// Confirm the crash in the background, so that no retry waits for the health check.
	server.gate.crashChecks.Go(func() {
		knownToHaveFailed := cause != nil // the only cause left is ErrServerFailed
		if knownToHaveFailed || server.channel().CheckHealth(context.Background()) >= http.StatusInternalServerError {
			v.recordCrash()
		}
	})
}

// recordCrash adds this node to those whose server the request has crashed.
func (v *Visit) recordCrash() {
	cfg := v.server.gate.cfg
	record := cfg.Suspects.Get(v.request.Digest, time.Now()).With(cfg.Node, time.Now())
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
