// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/responses"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// This file has what an application gate does differently from a member's, because it has no
// secrets and no inbound port.

// PollAll starts to ask the members of all pools for the reports that AwaitReports waits for.
func (g *Gate) PollAll() {
	for _, pool := range g.pools {
		pool.PollAll()
	}
}

// AwaitReports waits for the polls that PollAll has started, for at most protocol.PollTimeout.
// Until a new gate has their reports, every request would go to the primary.
func (g *Gate) AwaitReports(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, protocol.PollTimeout)
	defer cancel()
	for _, pool := range g.pools {
		pool.AwaitReports(ctx)
	}
}

// FollowDrains moves streams off draining primaries until ctx ends. A primary has no way to call an
// application gate, so the gate polls each one at which it has attempts.
func (g *Gate) FollowDrains(ctx context.Context) {
	var followers sync.WaitGroup
	defer followers.Wait()
	var followed sync.Map // the keys are the attempts.Server for which followDrain is running

	clock.EveryAligned(ctx, protocol.AppDrainPoll, func() {
		for _, server := range g.cfg.Attempts.Servers() {
			if g.cfg.Attempts.Count(server).Leased == 0 {
				continue
			}
			if _, running := followed.LoadOrStore(server, true); running {
				continue
			}
			followers.Go(func() {
				g.followDrain(ctx, server)
				followed.Delete(server)
			})
		}
	})
}

// followDrain repeatedly asks a primary what its drain wants of this gate's streams, and does that.
// Each request also reports how many streams were movable in the previous round. It returns when
// the server does not drain, or does not respond.
func (g *Gate) followDrain(ctx context.Context, server attempts.Server) {
	movable := 0
	for {
		endpoint := g.cfg.Peers.Endpoint(server.Node, server.Group, protocol.HeaderDrain, strconv.Itoa(movable))
		status, action, err := endpoint.Get(ctx, "/")
		if err != nil || status != http.StatusOK || len(action) == 0 {
			return
		}
		event := g.cfg.DrainEvent(server.Group, string(action))
		movable = g.cfg.Attempts.Raise(server, event).Movable()
		if retry.Sleep(ctx, protocol.MovePoll) != nil {
			return
		}
	}
}

// relayFallback makes an attempt at the fallback URL through a member's gate, because only members
// have the URL's key.
func (g *Gate) relayFallback(
	ctx context.Context,
	call *call,
	dest target,
	out *http.Request,
) (*http.Response, *protocol.Failure) {
	member, found := g.reachableMember(ctx)
	if !found {
		return nil, protocol.Unavailable("no member can be reached, and only members may use the fallback URL")
	}

	req, failure := g.buildRequest(ctx, call, target{node: member}, out)
	if failure != nil {
		return nil, failure
	}
	req.Header.Set(protocol.HeaderRelay, protocol.RelayRequest)
	if !call.Named {
		// Let the member's routes choose the group. A group that has no server yet exists only
		// for its routes.
		req.Header.Del(protocol.HeaderGroup)
	}

	res, err := g.cfg.Peers.HTTP1.RoundTrip(req)
	if err != nil {
		return nil, upstream.Failure(err)
	}
	memberReportsFailure := res.Header.Get(protocol.HeaderOutcome) != ""
	if memberReportsFailure {
		_ = res.Body.Close() // the report has no body
		return nil, protocol.ReadFailure(res.Header)
	}

	// accept would name the URL as the target that has served. Restore the member's header, because
	// the member may have found a primary instead.
	servedBy := res.Header[protocol.HeaderFallback]
	failure = g.accept(ctx, call, dest, res, nil)
	res.Header[protocol.HeaderFallback] = servedBy
	return res, failure
}

// reachableMember returns the first member whose gate answers a probe.
func (g *Gate) reachableMember(ctx context.Context) (node string, found bool) {
	for _, member := range g.members() {
		if err := g.gates.Check(ctx, member, protocol.ReportTimeout); err == nil {
			return member, true
		}
	}
	return "", false
}

// RemoteStore returns the function with which a request uses the members' response store. It tries
// them in turn until one responds or ctx ends.
func (g *Gate) RemoteStore(request *exchange.Exchange, out *http.Request) responses.Remote {
	return func(ctx context.Context, step string, body []byte) ([]byte, error) {
		for failures := 0; ; failures++ {
			members := g.members()
			member := members[failures%len(members)]
			data, err := g.askMember(ctx, member, request.Group, out, step, body)

			// The store's refusal is final, because all members share the store.
			_, refused := errors.AsType[*responses.Error](err)
			if err == nil || refused {
				request.Copies.Add(len(data))
				return data, err
			}

			delay := retry.Delay(failures, firstPause, lastPause/4)
			if ctxErr := retry.Sleep(ctx, delay); ctxErr != nil {
				if errors.Is(err, ErrMemberBusy) && errors.Is(ctxErr, context.DeadlineExceeded) {
					return nil, err
				}
				// Only the text of err is kept, so that the error matches nothing but ctxErr.
				return nil, errors.Join(ctxErr, errors.New(err.Error()))
			}
		}
	}
}

// ErrMemberBusy means that a member's gate had no room for a step of the response store.
var ErrMemberBusy = errors.New("a member is busy")

// askMember has a member run one step of the response store for the client's request out. The error
// is a *responses.Error if the member has refused. Any other is worth a try at the next member.
func (g *Gate) askMember(
	ctx context.Context,
	node, group string,
	out *http.Request,
	step string,
	body []byte,
) ([]byte, error) {
	peer, _ := g.cfg.Cluster.Peer(node) // the dial fails if it is unknown

	// Any target that is not local gives a channel through the connections to other gates.
	channel := g.sideChannel(target{}, out)
	channel.Address = upstream.PoolName(peer, node)
	channel.Limit = responses.MaxRemoteBytes + g.cfg.Limits.KeptBody
	channel.Header.Set(protocol.HeaderPass, peer.Pass)
	channel.Header.Set(protocol.HeaderGroup, group)
	channel.Header.Set(protocol.HeaderRelay, step)

	// Allow three seconds, and one more per megabyte.
	timeout := 3*time.Second + time.Duration(len(body))*time.Microsecond
	res, data, err := channel.Send(ctx, timeout, out.Method, out.URL.Path, body)
	if err != nil || res.StatusCode == http.StatusOK {
		return data, err
	}

	reason := cmp.Or(res.Header.Get(protocol.HeaderReason), res.Status)
	if protocol.ReadFailure(res.Header).Kind == protocol.KindBusy {
		return nil, fmt.Errorf("%w: %s", ErrMemberBusy, reason)
	}
	if res.StatusCode == http.StatusServiceUnavailable {
		return nil, errors.New(reason)
	}
	return nil, &responses.Error{Status: res.StatusCode, Message: reason}
}

// membersServingFirst returns the members, starting with a group's pool, to which the gate has open
// connections.
func (g *Gate) membersServingFirst(group string) []string {
	var nodes []string
	servers, _ := g.Pool(group)
	for _, server := range servers {
		nodes = append(nodes, server.Node)
	}
	for _, member := range g.members() {
		if !slices.Contains(nodes, member) {
			nodes = append(nodes, member)
		}
	}
	return nodes
}
