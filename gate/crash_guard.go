// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/hastate/hastate/gate/internal/suspects"
)

// A request may be what crashes its server. The only evidence is that it ran there alone, which the gate
// at the server knows. That gate tells those at the group's other servers, and any other gate learns it
// from their refusals.
const (
	// headerRequest has a request's digest, and the suspects.Level that the sending gate knows for it.
	headerRequest = "X-Ha-Request"
	// headerSuspect tells another gate a suspects.Record.
	headerSuspect = "X-Ha-Suspect"
	// refusedSuspect is followed by the record that the sending gate did not know.
	refusedSuspect = "suspect?"
	// doubtTime is how long after a lost attempt a server may be dead without health checks knowing it.
	doubtTime = 2 * time.Second
)

// crashGuard refuses a request that has crashed three servers.
type crashGuard struct {
	g     *Gate
	table suspects.Table
	// updates has the goroutines that check a server and publish a record, so that no retry waits for that.
	updates sync.WaitGroup
}

// checkCrashes identifies a request that runs the model, and refuses it if it has crashed servers.
func (s *screening) checkCrashes() *failure {
	x := s.x
	if x.trusted() { // a continuation has another body than the client's
		x.bodyDigest, _, _ = strings.Cut(s.r.Header.Get(headerRequest), ";")
	} else if x.Kept && (x.RunsModel || x.ModelSpecific) && x.body != nil {
		body, _ := x.body.whole(x.length)
		digest := xxhash.NewWithSeed(xxhash.Sum64String(x.Group + x.CleanPath))
		_, _ = digest.Write(body) // it never fails
		x.bodyDigest = strconv.FormatUint(digest.Sum64(), 16)
	}
	return s.crashes.admit(x, nil)
}

// admit refuses a request that has crashed servers. Otherwise it identifies the request in toPeer, unless that is nil.
func (c *crashGuard) admit(x *exchange, toPeer http.Header) *failure {
	if x.bodyDigest == "" {
		return nil
	}
	switch r := c.table.Get(x.bodyDigest, time.Now()); {
	case r.Convicted && x.trusted():
		return refuseAs(refusedSuspect+r.Encode(time.Now()), "the request has crashed model servers")
	case r.Convicted:
		return c.g.rejected(x, "crash", &failure{status: http.StatusBadRequest, code: "request_crashes_server", reason: fmt.Sprintf(
			"this request has crashed the model server three times, and is refused for another %v: change it, or have the operator check the server's logs",
			time.Until(r.Expires).Round(time.Second))})
	case toPeer != nil:
		toPeer.Set(headerRequest, x.bodyDigest+";"+strconv.Itoa(int(r.Level())))
	}
	return nil
}

// refused stores the record in the refusal of the gate at a server, if there is one.
func (c *crashGuard) refused(f *failure) {
	if record, ok := strings.CutPrefix(f.refusal, refusedSuspect); ok {
		c.table.Put(suspects.Decode(record, time.Now()), time.Now())
	}
}

// began notes whether an attempt that has just entered is the only one at its server.
func (c *crashGuard) began(x *exchange, t target) {
	if x.aloneSince = 0; t.local != nil && !x.SkipsEngine && x.length != 0 {
		if entered, n := t.local.entered.Add(1), t.local.count(); n.Leased+n.Balanced+n.Unleased == 1 && time.Now().UnixNano() > t.local.doubtedUntil.Load() {
			x.aloneSince = entered
		}
	}
}

// lost records a crash against a request whose attempt has failed, if that ran alone on the local server.
func (c *crashGuard) lost(x *exchange) {
	b, alone, cut := x.at.local, x.aloneSince, x.why()
	if x.aloneSince = 0; b != nil && x.bodyDigest != "" {
		b.doubtedUntil.Store(time.Now().Add(doubtTime).UnixNano())
	}
	if alone == 0 || x.bodyDigest == "" || b.entered.Load() != alone || cut != nil && !errors.Is(cut, errServerFailed) {
		return
	}
	digest, key := x.bodyDigest, x.keyName
	c.updates.Go(func() {
		if cut != nil || b.channel(c.g.instances.http1).checkHealth(context.Background()) >= http.StatusInternalServerError {
			r := c.table.Get(digest, time.Now()).With(c.g.cfg.Node, time.Now())
			r.Group, r.Key = b.Group, key
			c.publish(b.Group, r, r.Nodes)
		}
	})
}

// ended updates a request's record. complete is set if its response was not cut, and waiting if its client is still there.
func (c *crashGuard) ended(x *exchange, complete, waiting bool) {
	if !complete || x.status/100 != 2 {
		if waiting && !x.slow.Load() && (!complete || x.status == 0 || x.status >= http.StatusInternalServerError) {
			c.lost(x)
		}
	} else if old, group := c.table.Get(x.bodyDigest, time.Now()), x.Group; len(old.Nodes) > 0 && x.by.local != nil {
		c.updates.Go(func() { c.publish(group, suspects.Record{ID: old.ID}, old.Nodes) })
	}
}

// publish stores a record, and sends it to more and to the gates at a group's ready servers.
func (c *crashGuard) publish(group string, r suspects.Record, more []string) {
	cfg := &c.g.cfg
	c.table.Put(r, time.Now())
	nodes := slices.Concat(more, cfg.Cluster.Standbys(group), []string{cfg.Cluster.Primary(group).Node})
	for _, node := range slices.Compact(slices.Sorted(slices.Values(nodes))) {
		if node != "" && node != cfg.Node {
			channel := c.g.peerClient.channel(node, group, headerSuspect, r.Encode(time.Now()))
			channel.header.Set(headerEpoch, strconv.FormatUint(math.MaxUint64, 10)) // makes an older gate refuse it
			c.updates.Go(func() { _, _, _ = channel.do(context.Background(), reportTimeout, http.MethodGet, "/", nil) })
		}
	}
}

// serve stores a record from another gate, and reports whether r has one.
func (c *crashGuard) serve(r *http.Request) bool {
	text := r.Header.Get(headerSuspect)
	if text == "" || !c.g.fromGate(r) {
		return false
	}
	c.table.Put(suspects.Decode(text, time.Now()), time.Now())
	return true
}
