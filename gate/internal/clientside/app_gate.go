// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/responses"
	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/internal/base/retry"
)

// This file has what an application gate does differently from a member's, because it has no
// secrets and no inbound port.

// AwaitReports polls all servers. Until a new gate has their reports, every request would go to the
// primary.
func (g *Gate) AwaitReports(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, protocol.PollTimeout)
	defer cancel()
	for _, p := range g.pools {
		for _, node := range p.members() {
			_ = retry.Poll(ctx, time.Millisecond, func() bool {
				return !p.gates.Polling(node, p.group) || p.silent(node) && len(p.servers()) > 0
			})
		}
	}
}

// PollAll starts to ask for the reports that AwaitReports waits for.
func (g *Gate) PollAll() {
	for _, p := range g.pools {
		p.poll(0, 0)
	}
}

// FollowDrains moves streams off a draining primary, which has no way to call this gate, until ctx
// ends.
func (g *Gate) FollowDrains(ctx context.Context) {
	var polls sync.WaitGroup
	defer polls.Wait()
	var polling sync.Map // of attempts.Server
	retry.Every(ctx, protocol.AppDrainPoll, func() {
		for _, server := range g.cfg.Attempts.Servers() {
			if g.cfg.Attempts.Count(server).Leased == 0 {
				continue
			}
			if _, busy := polling.LoadOrStore(server, true); !busy {
				polls.Go(func() {
					g.followDrain(ctx, server)
					polling.Delete(server)
				})
			}
		}
	})
}

// followDrain returns when the server does not drain, or does not respond.
func (g *Gate) followDrain(ctx context.Context, server attempts.Server) {
	movable := 0
	for {
		status, action, err := g.cfg.Peers.Endpoint(
			server.Node, server.Group, protocol.HeaderDrain, strconv.Itoa(movable),
		).Get(ctx, "/")
		if err != nil || status != http.StatusOK || len(action) == 0 {
			return
		}
		movable = g.cfg.Attempts.Raise(server, g.cfg.DrainEvent(server.Group, string(action))).Movable()
		if retry.Sleep(ctx, protocol.MovePoll) != nil {
			return
		}
	}
}

// relayFallback lets a member serve a request that may go to the fallback URL.
func (g *Gate) relayFallback(
	ctx context.Context,
	x *call,
	t target,
	out *http.Request,
) (*http.Response, *protocol.Failure) {
	members := g.members()
	i := slices.IndexFunc(members, func(node string) bool {
		return g.gates.Check(ctx, node, protocol.ReportTimeout) == nil
	})
	if i < 0 {
		return nil, protocol.UnavailableIf(true, "no member can be reached, and only members may use the fallback URL")
	}
	req, f := g.request(ctx, x, target{node: members[i]}, out)
	if f != nil {
		return nil, f
	}
	req.Header.Set(protocol.HeaderRelay, protocol.RelayRequest)
	if !x.Named {
		req.Header.Del(protocol.HeaderGroup) // a group that has no server yet exists only for its routes
	}
	res, err := g.cfg.Peers.HTTP1.RoundTrip(req)
	if err != nil {
		return nil, upstream.Failure(err)
	}
	if res.Header.Get(protocol.HeaderOutcome) != "" {
		_ = res.Body.Close() // there is none
		return nil, protocol.ReadFailure(res.Header)
	}
	servedBy := res.Header[protocol.HeaderFallback]
	f = g.accept(ctx, x, t, res, nil)
	res.Header[protocol.HeaderFallback] = servedBy // the member may have found a primary
	return res, f
}

// RemoteStore returns the function with which a request uses the members' response store. It tries
// them in turn until ctx ends.
func (g *Gate) RemoteStore(x *exchange.Exchange, out *http.Request) responses.Remote {
	return func(ctx context.Context, step string, body []byte) ([]byte, error) {
		for failures := 0; ; failures++ {
			members := g.members()
			data, err := g.askMember(ctx, members[failures%len(members)], x.Group, out, step, body)
			if _, refused := errors.AsType[*responses.Error](err); err == nil || refused {
				x.Copies.Add(len(data))
				return data, err
			}
			if waited := retry.Sleep(ctx, retry.Delay(failures, firstPause, lastPause/4)); waited != nil {
				return nil, errors.Join(waited, errors.New(err.Error()))
			}
		}
	}
}

func (g *Gate) askMember(
	ctx context.Context,
	node, group string,
	out *http.Request,
	step string,
	body []byte,
) ([]byte, error) {
	const timeout = 3 * time.Second     // plus a second per megabyte
	peer, _ := g.cfg.Cluster.Peer(node) // the dial fails if it is unknown
	c := g.sideChannel(target{}, out)
	c.Address = upstream.PoolName(peer, node)
	c.Limit = responses.MaxRemoteBytes + g.cfg.Limits.KeptBody
	c.Header.Set(protocol.HeaderPass, peer.Pass)
	c.Header.Set(protocol.HeaderGroup, group)
	c.Header.Set(protocol.HeaderRelay, step)
	res, data, err := c.Send(ctx, timeout+time.Duration(len(body))*time.Microsecond, out.Method, out.URL.Path, body)
	if err != nil || res.StatusCode == http.StatusOK {
		return data, err
	}
	reason := cmp.Or(res.Header.Get(protocol.HeaderReason), res.Status)
	if res.StatusCode != http.StatusServiceUnavailable {
		return nil, &responses.Error{Status: res.StatusCode, Message: reason}
	}
	return nil, errors.New(cmp.Or(res.Header.Get(protocol.HeaderReason), res.Status))
}
