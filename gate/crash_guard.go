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

// A request may be what crashes its server. The client's gate records the crashes, and tells the gates
// at the group's servers. Every request passes one of those, so any other gate learns it from them.
const (
	// headerRequest has a request's ID, and the suspects.Level that the sending gate knows for it.
	headerRequest = "X-Ha-Request"
	// headerSuspect tells another gate a suspects.Record.
	headerSuspect = "X-Ha-Suspect"
	// refusedSuspect is followed by the record that the sending gate did not know.
	refusedSuspect = "suspect?"
	// refusedTurn means that another suspect is running at the server.
	refusedTurn = "suspect-running"
)

// crashGuard keeps one request from taking down all servers of a group.
type crashGuard struct {
	g     *Gate
	table suspects.Table
	// running has the attempt of the one suspect at each local server. They run one at a time, so that a
	// crash convicts no bystander.
	running sync.Map // of *liveAttempt, by group
}

// crashState is the crashGuard's part of an exchange.
type crashState struct {
	// id is empty if the request is not tracked. level is that at its latest attempt.
	id    string
	level suspects.Level
	// crashed are the nodes whose servers failed with it.
	crashed []string
	// server reaches the server of a suspect's attempt.
	server *sideChannel
}

// checkCrashes identifies a request that runs the model, and refuses it if it is convicted.
func (s *screening) checkCrashes() *failure {
	x := s.x
	if x.peer {
		id, level, _ := strings.Cut(s.r.Header.Get(headerRequest), ";")
		known, _ := strconv.Atoi(level)
		x.crash = crashState{id: id, level: suspects.Level(known)}
	}
	if x.trusted() || !x.Kept || !x.RunsModel && !x.ModelSpecific || x.body == nil {
		return nil
	}
	body, _ := x.body.whole(x.length)
	digest := xxhash.NewWithSeed(xxhash.Sum64String(x.Group + x.CleanPath))
	_, _ = digest.Write(body) // it never fails
	id := strconv.FormatUint(digest.Sum64(), 16)
	if x.peer {
		return s.crashes.checkGuest(x, id)
	}
	x.crash.id = id
	return s.crashes.update(x)
}

// checkGuest applies what members know about a guest's request, whatever the guest says about it. id
// differs from the guest's if that continues a stream, or has added a history.
func (c *crashGuard) checkGuest(x *exchange, id string) *failure {
	level := c.table.Get(id, time.Now()).Level()
	if level == suspects.Convicted || level == suspects.Suspect && id != x.crash.id {
		x.crash.id = id
		return c.update(x)
	}
	x.crash.level = min(x.crash.level, suspects.Suspect)
	return nil
}

// update applies a request's record to its exchange at the client's gate.
func (c *crashGuard) update(x *exchange) *failure {
	r := c.table.Get(x.crash.id, time.Now())
	switch x.crash.level = r.Level(); x.crash.level {
	case suspects.Convicted:
		return c.g.rejected(x, "crash", &failure{status: http.StatusBadRequest, code: "request_crashes_server", reason: fmt.Sprintf(
			"this request has crashed the model server three times, and is refused for another %v: change it, or have the operator check the server's logs",
			time.Until(r.Expires).Round(time.Second))})
	case suspects.Suspect:
		x.lost, x.losses = max(x.lost, maxLost-1), max(x.losses, maxLosses-1) // it is not retried
	default:
	}
	return nil
}

// admit checks an attempt before it is sent.
func (c *crashGuard) admit(x *exchange, t target, req *http.Request) *failure {
	switch {
	case x.crash.id == "":
		return nil
	case x.peer:
		if r := c.table.Get(x.crash.id, time.Now()); r.Level() > x.crash.level {
			return refuseAs(refusedSuspect+r.Encode(time.Now()), "the request has crashed model servers")
		}
	default:
		if f := c.update(x); f != nil {
			return f
		} else if t.local == nil {
			req.Header.Set(headerRequest, x.crash.id+";"+strconv.Itoa(int(x.crash.level)))
		}
	}
	if x.crash.level != suspects.Suspect {
		return nil
	}
	if !x.peer {
		if !c.hasSpare(x, t) {
			return failureIf(true, "this request was running on two model servers when they crashed, and is sent only while another server is healthy")
		}
		x.crash.server = new(c.g.sideChannel(t, req))
	}
	if t.local == nil {
		return nil
	}
	attempt, turn := x.attempt, x.Group
	if x.guest != nil && c.table.Get(x.crash.id, time.Now()).Level() == suspects.Clear {
		turn += " " + x.guest.name // on a guest's word, only its own requests wait
	}
	if _, busy := c.running.LoadOrStore(turn, attempt); busy {
		f := refuseAs(refusedTurn, "another request that may crash the model server is running")
		c.refused(x, f)
		return f
	}
	context.AfterFunc(req.Context(), func() { c.running.CompareAndDelete(turn, attempt) })
	// The previous suspect may have crashed the server just now, and this one would be blamed.
	if c.g.sideChannel(t, req).health(req.Context()) >= http.StatusInternalServerError {
		return failureIf(true, "the model server's engine has failed")
	}
	return nil
}

// hasSpare reports whether the group would still have a healthy server if the one at t crashed.
func (c *crashGuard) hasSpare(x *exchange, t target) bool {
	if x.balanced != nil {
		return t.balanced && len(c.g.pools[x.Group].servers()) > 1
	}
	return slices.ContainsFunc(c.g.cfg.candidates(x.Group), func(node string) bool { return node != t.name(c.g.cfg.Node) })
}

// refused acts on the refusal of the gate at a server.
func (c *crashGuard) refused(x *exchange, f *failure) {
	if record, ok := strings.CutPrefix(f.refusal, refusedSuspect); ok {
		c.table.Put(suspects.Decode(record, time.Now()), time.Now())
		_ = c.update(x) // the next attempt gets the same result
	} else if f.refusal == refusedTurn {
		x.until = time.Time{} // it may be a bystander, which waits for its turn until its record expires
	}
}

// noteCrash records that the server at t was lost, unless this gate left it for a reason that is not the server's.
func (x *exchange) noteCrash(t target) {
	if cut := x.why(); x.crash.id != "" && !x.peer && t.fallback != fallbackURL && (cut == nil || errors.Is(cut, errServerFailed)) {
		x.crash.crashed = append(x.crash.crashed, t.node)
	}
}

// settle updates a request's record when it ends. complete is set if its response was not cut, and broken
// if its client waited for the rest.
func (c *crashGuard) settle(ctx context.Context, x *exchange, complete, broken bool) {
	served := complete && x.status/100 == 2
	if broken && x.status != 0 && !x.slow.Load() {
		x.noteCrash(x.by)
	}
	if x.crash.id == "" || x.peer || !served && len(x.crash.crashed) == 0 {
		return
	}
	ctx = context.WithoutCancel(ctx)
	old, now := c.table.Get(x.crash.id, time.Now()), time.Now()
	r := suspects.Record{ID: old.ID}
	if !served {
		r, r.Group, r.Key = old, x.Group, x.keyName
		for _, node := range x.crash.crashed {
			r = r.With(target{node: node}.name(c.g.cfg.Node), now)
		}
		r.Convicted = r.Convicted || x.crash.server != nil && x.crash.server.health(ctx) >= http.StatusInternalServerError
	}
	if c.table.Put(r, now); r.Level() != old.Level() && c.g.cfg.app == nil { // members take no guest's word
		c.publish(ctx, x.Group, r, old.Nodes)
	}
}

// publish sends a record to the gates at a group's servers, and waits for them: the client may try
// another gate at once. A gate that misses it learns it from the others.
func (c *crashGuard) publish(ctx context.Context, group string, r suspects.Record, more []string) {
	cfg := &c.g.cfg
	nodes := slices.Concat(r.Nodes, more, cfg.Cluster.Standbys(group), []string{cfg.Cluster.Primary(group).Node})
	var calls sync.WaitGroup
	defer calls.Wait()
	for _, node := range slices.Compact(slices.Sorted(slices.Values(nodes))) {
		if node != "" && node != cfg.Node {
			channel := c.g.peerClient.channel(node, group, headerSuspect, r.Encode(time.Now()))
			channel.header.Set(headerEpoch, strconv.FormatUint(math.MaxUint64, 10)) // makes an older gate refuse it
			calls.Go(func() { _, _, _ = channel.do(ctx, reportTimeout, http.MethodGet, "/", nil) })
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
