// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/resolver"
)

// Scheme is the scheme of the targets of ResolverBuilder.
const Scheme = "hastate"

// ResolverBuilder makes gRPC channels follow a primary:
//
//	conn, err := grpc.NewClient("hastate:///chat", grpc.WithResolvers(c.ResolverBuilder()), ...)
//
// connects to the primary of group "chat", and to the next one after a failover
// or switchover. While the group is vacant, RPCs fail with UNAVAILABLE; those with
// grpc.WaitForReady wait for the next primary. The channel must be closed before
// the Client.
func (c *Client) ResolverBuilder() resolver.Builder { return resolverBuilder{c} }

type resolverBuilder struct{ c *Client }

func (b resolverBuilder) Scheme() string { return Scheme }

// Build starts to follow the group that the target names; none is the default
// group.
func (b resolverBuilder) Build(
	target resolver.Target,
	cc resolver.ClientConn,
	_ resolver.BuildOptions,
) (resolver.Resolver, error) {
	group, err := checkGroup(target.Endpoint())
	if err != nil {
		return nil, fmt.Errorf("resolve %s: %w", target.URL.String(), err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &primaryResolver{c: b.c, group: group, cc: cc, cancel: cancel}
	r.wg.Add(1)
	err = b.c.spawn(func() {
		defer r.wg.Done()
		r.run(ctx)
	})
	if err != nil {
		cancel()
		return nil, fmt.Errorf("resolve %s: %w", target.URL.String(), err)
	}
	return r, nil
}

// primaryResolver tells one gRPC channel where the primary is.
type primaryResolver struct {
	c      *Client
	group  string
	cc     resolver.ClientConn
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// run goes on after refusals, too: nobody would make the channel anew.
func (r *primaryResolver) run(ctx context.Context) {
	ctx, cancel := r.c.bind(ctx)
	defer cancel()
	// Until a channel has heard something its RPCs wait, also those that are to fail.
	quiet := time.AfterFunc(silenceAttempts*r.c.opts.AttemptTimeout, func() {
		r.cc.ReportError(fmt.Errorf("group %q: %w: no node has reported the primary yet", r.group, ErrNoPrimary))
	})
	defer quiet.Stop()
	back := newBackoff()
	for {
		// The channel keeps a primary that no node confirms: it may well be serving.
		var last Primary
		err := r.c.followPrimary(ctx, r.group, func(p Primary, _ time.Duration) {
			quiet.Stop()
			if !p.equal(last) {
				last = p
				r.update(p)
			}
		})
		if errors.Is(context.Cause(ctx), context.Canceled) { // the channel is closed
			return
		}
		// It was refused, or the client was closed before the channel. The error is given as a
		// text: gRPC would end with its status also RPCs that wait.
		r.cc.ReportError(fmt.Errorf("follow the primary of group %q: %s", r.group, err.Error()))
		if back.Wait(ctx) != nil {
			return
		}
	}
}

// update tells the channel. A channel without an address drops the connection to
// the former primary; the error is what its RPCs fail with.
func (r *primaryResolver) update(p Primary) {
	if !p.Serving() {
		if err := r.cc.UpdateState(resolver.State{}); err != nil {
			r.c.log.Debug("channel has no address", "group", r.group, "error", err)
		}
		r.cc.ReportError(noPrimary(p))
		return
	}
	// ServerName: a certificate is that of the instance, not of the group.
	address := resolver.Address{Addr: p.Address, ServerName: p.Address}
	if err := r.cc.UpdateState(resolver.State{Addresses: []resolver.Address{address}}); err != nil {
		r.c.log.Warn("channel refused the primary's address", "group", r.group, "address", p.Address, "error", err)
	}
}

// ResolveNow does nothing: changes come by themselves.
func (r *primaryResolver) ResolveNow(resolver.ResolveNowOptions) {}

// Close ends the watch and waits for it.
func (r *primaryResolver) Close() {
	r.cancel()
	r.wg.Wait()
}

var _ resolver.Builder = resolverBuilder{}
