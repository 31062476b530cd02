// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/responses"
	"github.com/hastate/hastate/internal/base/retry"
)

// This file has what an application gate does differently from a member's, because it has no secrets and no inbound port.

const (
	// guestDrainPoll is how often an application gate asks a primary that has its requests whether it drains.
	guestDrainPoll = 200 * time.Millisecond
	// storeTimeout is how long one member has for a call of the response store, plus a second per megabyte.
	storeTimeout = 3 * time.Second
)

// describeRoute tells members what the application gate has changed about a client's request.
func (x *exchange) describeRoute(h http.Header, gate string) {
	h.Set(headerOrigin, gate)
	if x.StripPath {
		h.Set(headerPrefix, x.Path)
	}
	if x.alias != "" {
		h.Set(headerAlias, x.alias)
	}
}

// explainOldMember rewords the refusal of a release that takes a guest's pass for a wrong one.
func explainOldMember(node string, f *failure) {
	if strings.Contains(f.reason, unknownGate) {
		f.reason = "node " + node + " runs hastate 0.3.0 or older, which does not support application gates: upgrade it"
	}
}

// followDrains moves streams off a draining primary, which has no way to call this gate.
func followDrains(ctx context.Context, g *Gate) {
	var polls sync.WaitGroup
	defer polls.Wait()
	var polling sync.Map // of attempts.Server
	every(ctx, guestDrainPoll, func() {
		for _, server := range g.attempts.Servers() {
			if g.attempts.Count(server).Leased == 0 {
				continue
			} else if _, busy := polling.LoadOrStore(server, true); !busy {
				polls.Go(func() { followDrain(ctx, g, server); polling.Delete(server) })
			}
		}
	})
}

// followDrain returns when the server does not drain, or does not respond.
func followDrain(ctx context.Context, g *Gate, server attempts.Server) {
	for movable := 0; ; {
		channel := g.peerClient.channel(server.Node, server.Group, headerDrain, strconv.Itoa(movable))
		channel.header.Set(headerEpoch, strconv.FormatUint(math.MaxUint64, 10)) // makes an older gate refuse it
		status, action, err := channel.get(ctx, "/")
		if err != nil || status != http.StatusOK || len(action) == 0 {
			return
		}
		if movable = g.attempts.raise(server, g.drainEvent(server.Group, string(action))).movable(); retry.Sleep(ctx, movePoll) != nil {
			return
		}
	}
}

// members returns the nodes that have a gate, first the one whose table is in use.
func (a *AppGate) members() []string {
	t := a.table.Load()
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(t.Peers)), func(node string) bool { return node == t.Node })
	return append([]string{t.Node}, others...)
}

// relayFallback lets a member serve a request that may go to the fallback URL.
func relayFallback(ctx context.Context, g *Gate, x *exchange, t target, out *http.Request) (*http.Response, *failure) {
	members := g.cfg.app.members()
	i := slices.IndexFunc(members, func(node string) bool { return g.gates.Check(ctx, node, reportTimeout) == nil })
	if i < 0 {
		return nil, failureIf(true, "no member can be reached, and only members may use the fallback URL")
	}
	req, f := g.request(x, target{node: members[i]}, out)
	if f != nil {
		return nil, f
	}
	if req.Header.Set(headerRelay, relayRequest); !x.named {
		req.Header.Del(headerGroup) // a group that has no server yet exists only for its routes
	}
	res, err := g.peers.http1.RoundTrip(req.WithContext(ctx))
	if err != nil {
		return nil, failed(err)
	} else if res.Header.Get(headerOutcome) != "" {
		_ = res.Body.Close() // there is none
		return nil, peerFailure(res.Header)
	} else if err := x.take(nil); err != nil {
		_ = res.Body.Close()
		return nil, failed(err)
	}
	servedBy := res.Header[headerFallback]
	x.turnedAway = res.Header.Get(headerRefusal) == refusedClient
	res = g.answered(ctx, x, t, res)
	res.Header[headerFallback] = servedBy // the member may have found a primary
	return res, nil
}

// viaMember returns the function with which a client's request uses the members' response store. It tries
// them in turn until ctx ends.
func (s *storedCall) viaMember(out *http.Request) responses.Remote {
	return func(ctx context.Context, step string, body []byte) ([]byte, error) {
		for failures := 0; ; failures++ {
			members := s.cfg.app.members()
			data, err := s.askMember(ctx, members[failures%len(members)], out, step, body)
			if _, refused := errors.AsType[*responses.Error](err); err == nil || refused {
				return data, err
			} else if waited := retry.Sleep(ctx, retry.Delay(failures, firstPause, lastPause/4)); waited != nil {
				return nil, errors.Join(waited, errors.New(err.Error()))
			}
		}
	}
}

func (s *storedCall) askMember(ctx context.Context, node string, out *http.Request, step string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout+time.Duration(len(body))*time.Microsecond)
	defer cancel()
	peer, _ := s.cfg.Cluster.Peer(node) // the dial fails if it is unknown
	req, err := http.NewRequestWithContext(ctx, out.Method, "", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.URL, req.Host = &url.URL{Scheme: "http", Host: peer.poolName(node), Path: out.URL.Path}, out.Host
	req.Header = s.sideChannel(target{}, out).header
	req.Header.Set(headerPass, peer.Pass)
	req.Header.Set(headerGroup, s.x.Group)
	req.Header.Set(headerRelay, step)
	res, err := s.peers.http1.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = res.Body.Close() }()
	reason := cmp.Or(res.Header.Get(headerReason), res.Status)
	switch status := res.StatusCode; {
	case status == http.StatusServiceUnavailable:
		return nil, errors.New(reason)
	case status != http.StatusOK:
		return nil, &responses.Error{Status: status, Message: reason}
	}
	data, err := io.ReadAll(io.LimitReader(res.Body, responses.MaxRemoteBytes+s.cfg.Limits.KeptBody))
	s.x.copies.add(len(data))
	return data, err
}
