// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"sync"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/warm"
)

// maxWarmingResponse bounds what is read of a response to a request for one token.
const maxWarmingResponse = 16 << 20

// successor returns the standby to warm, or "" if there is none or this node is not the primary.
func (g *Gate) successor(group string) string {
	if g.cfg.Cluster.Primary(group).Node != g.cfg.Node {
		return ""
	}
	for _, node := range g.cfg.Cluster.Candidates(group) {
		if _, ok := g.cfg.Cluster.Peer(node); ok && node != g.cfg.Node {
			return node
		}
	}
	return ""
}

// offerWarming queues a request that the local primary has accepted. It runs when the response
// begins, so that the standby reads a long prompt while the primary still streams its answer.
func (v *Visit) offerWarming(res *http.Response) {
	x := v.x
	req := res.Request
	second := ""
	if v.placement != nil {
		second = v.placement.Second
	}
	if !x.Warm || v.attempt.Epoch == 0 && second == "" || res.StatusCode != http.StatusOK || !x.Info.Generates {
		return
	}
	if body, ok := x.Body.Whole(x.Length); !ok {
		v.b.g.Warmer.Unbuffered(x.Group)
	} else if !x.Info.Pinned {
		r := warm.Request{Group: x.Group, Node: second, URL: req.URL, Host: req.Host, Header: req.Header, Body: body}
		if r.Host == v.b.Address {
			r.Host = "" // the standby's model server has another address
		}
		v.b.g.Warmer.Offer(r)
	}
}

// sendWarming sends a warming request to the gate of a standby.
func (g *Gate) sendWarming(ctx context.Context, node string, r warm.Request) error {
	primary := g.cfg.Cluster.Primary(r.Group)
	peer, ok := g.cfg.Cluster.Peer(node)
	if !ok || r.Node == "" && primary.Node != g.cfg.Node {
		return warm.ErrRefused
	}
	client := r.Header.Get(protocol.HeaderClient)
	protocol.DropGateHeaders(r.Header)
	if client != "" {
		r.Header.Set(protocol.HeaderClient, client)
		r.Header.Del("Authorization") // the standby's gate adds its own server's key
	}
	r.Header.Set(protocol.HeaderPass, peer.Pass)
	r.Header.Set(protocol.HeaderGroup, r.Group)
	r.Header.Set(protocol.HeaderWarming, strconv.FormatUint(primary.Epoch, 10))
	if r.Node != "" {
		r.Header.Set(protocol.HeaderBalance, "1")
	}
	if r.Host == "" {
		r.Header.Set(protocol.HeaderRewriteHost, "1")
	}
	res, err := postWarming(ctx, g.cfg.Peers.HTTP1, node, r)
	switch {
	case err != nil:
		return err
	case res.Header.Get(protocol.HeaderOutcome) == protocol.OutcomeNotStarted:
		return warm.ErrRefused
	case res.Header.Get(protocol.HeaderOutcome) != "":
		return errors.New(res.Header.Get(protocol.HeaderReason))
	}
	return warmingStatus(res)
}

// ServeWarming serves a warming request from another gate. No limit, log, trace or error rate sees
// it.
func (g *Gate) ServeWarming(w http.ResponseWriter, r *http.Request) {
	g.warmings.Add(1)
	defer g.warmings.Add(-1)
	if err := g.warmInstance(r); err != nil {
		(&protocol.Failure{
			Status:  http.StatusServiceUnavailable,
			Started: !errors.Is(err, warm.ErrRefused),
			Reason:  err.Error(),
		}).Write(w)
	}
}

// warmInstance passes a warming request to the local standby.
func (g *Gate) warmInstance(r *http.Request) error {
	// The whole body is read first: net/http notices a canceled request only after that.
	kept := &buffer.Body{
		Source:   r.Body,
		Length:   r.ContentLength,
		MaxBody:  2 * g.cfg.Limits.KeptBody,
		MaxInUse: g.cfg.Limits.KeptBytes,
		InUse:    &g.cfg.Kept,
		Lent:     true,
	}
	defer kept.Release()
	kept.ReadAhead(r.ContentLength)
	body, whole := kept.Whole(r.ContentLength)
	if !whole {
		return errors.New("the request body is truncated or too large for the standby's gate: " +
			"see kept_body and kept_bytes in gate.limits")
	}
	group := r.Header.Get(protocol.HeaderGroup)
	epoch, _ := strconv.ParseUint(r.Header.Get(protocol.HeaderWarming), 10, 64) // 0 is older than any epoch
	b := g.servers[group]
	balanced := r.Header.Get(protocol.HeaderBalance) != ""
	if !b.AcceptsFallback() || g.granted(b, epoch, balanced) || b.Count().Leased > 0 {
		return warm.ErrRefused
	}
	out := warm.Request{URL: r.URL, Host: r.Host, Header: r.Header.Clone(), Body: body}
	if r.Header.Get(protocol.HeaderRewriteHost) != "" {
		out.Host = ""
	}
	protocol.DropGateHeaders(out.Header)
	out.Header.Set(protocol.HeaderGroup, group)
	if r.Header.Get(protocol.HeaderClient) != "" {
		b.authorize(out.Header)
	}

	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	watcher.Go(func() {
		g.awaitGrant(ctx, b, epoch, balanced)
		cancel(warm.ErrRefused)
	})
	return b.warming.Do(ctx, func(ctx context.Context) error {
		res, err := postWarming(ctx, g.Transports.HTTP1, b.Address, out)
		if err == nil {
			err = warmingStatus(res)
		}
		if err == nil {
			b.parts.Add(1) // canaries that waited behind it must not add up to a failure
			if b.Warmed != nil {
				b.Warmed()
			}
		}
		return err
	})
}

// granted reports whether the local instance has a lease, or any node was granted one after epoch.
// A grant precedes the promotion, whose canary must not wait behind a warming request.
// On a balanced route the primary is warmed like any server.
func (g *Gate) granted(b *Server, epoch uint64, balanced bool) bool {
	_, primary := b.Lease()
	return primary && !balanced || g.cfg.Cluster.Primary(b.Group).Epoch > epoch
}

// awaitGrant returns when granted is true or ctx ends.
func (g *Gate) awaitGrant(ctx context.Context, b *Server, epoch uint64, balanced bool) {
	for ctx.Err() == nil {
		cluster := g.cfg.Cluster.Changed()
		roles := g.cfg.Cluster.RolesChanged()
		if g.granted(b, epoch, balanced) {
			return
		}
		select {
		case <-cluster:
		case <-roles:
		case <-ctx.Done():
		}
	}
}

// postWarming sends a warming request to host and discards the response body.
func postWarming(ctx context.Context, through http.RoundTripper, host string, r warm.Request) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "", bytes.NewReader(r.Body))
	if err != nil {
		return nil, fmt.Errorf("create the warming request: %w", err)
	}
	req.URL = &url.URL{Scheme: "http", Host: host, Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	req.Host = cmp.Or(r.Host, host)
	req.Header = r.Header
	res, err := through.RoundTrip(req)
	if err != nil {
		return nil, fmt.Errorf("send the warming request: %w", err)
	}
	_, err = io.Copy(io.Discard, io.LimitReader(res.Body, maxWarmingResponse))
	if err = errors.Join(err, res.Body.Close()); err != nil {
		return nil, fmt.Errorf("read the warming response: %w", err)
	}
	return res, nil
}

// warmingStatus reports a failure by its status alone, because an error's body may quote the
// prompt.
func warmingStatus(res *http.Response) error {
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("the model server responded with status %d", res.StatusCode)
	}
	return nil
}
