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

// Lost records a crash against a request whose attempt has failed, if that ran alone on the server:
// nothing else shows that a request is the cause. The gates at the group's other servers are told,
// and any other gate learns it from their refusals. v may be nil.
func (v *Visit) Lost() {
	if v == nil || v.x.Digest == "" {
		return
	}
	cut := v.attempt.Cause()
	alone := v.aloneSince
	cfg := v.b.g.cfg
	b := v.b
	v.aloneSince = 0
	b.crashGraceUntil.Store(time.Now().Add(crashGrace).UnixNano())
	if alone == 0 || b.entered.Load() != alone || cut != nil && !errors.Is(cut, exchange.ErrServerFailed) {
		return
	}
	b.g.crashChecks.Go(func() { // no retry waits for the health check
		if cut != nil || b.channel().CheckHealth(context.Background()) >= http.StatusInternalServerError {
			r := cfg.Suspects.Get(v.x.Digest, time.Now()).With(cfg.Node, time.Now())
			r.Group = b.Group
			r.Key = v.x.KeyName
			b.publish(r, r.Nodes)
		}
	})
}

// clearCrashes erases the record of a request that has succeeded.
func (v *Visit) clearCrashes() {
	if old := v.b.g.cfg.Suspects.Get(v.x.Digest, time.Now()); len(old.Nodes) > 0 {
		v.b.g.crashChecks.Go(func() { v.b.publish(suspects.Record{ID: old.ID}, old.Nodes) })
	}
}

// publish stores a record, and sends it to the given nodes and to those of the group's ready
// servers.
func (b *Server) publish(r suspects.Record, nodes []string) {
	cfg := b.g.cfg
	cfg.Suspects.Put(r, time.Now())
	nodes = slices.Concat(nodes, cfg.Cluster.Standbys(b.Group), []string{cfg.Cluster.Primary(b.Group).Node})
	for _, node := range slices.Compact(slices.Sorted(slices.Values(nodes))) {
		if node != "" && node != cfg.Node {
			channel := cfg.Peers.Endpoint(node, b.Group, protocol.HeaderSuspect, r.Encode(time.Now()))
			b.g.crashChecks.Go(func() {
				_, _, _ = channel.Do(context.Background(), protocol.ReportTimeout, http.MethodGet, "/", nil)
			})
		}
	}
}
