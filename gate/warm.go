// SPDX-License-Identifier: Apache-2.0

package gate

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

	"github.com/hastate/hastate/gate/internal/warm"
)

const (
	// headerWarm tells the primary's gate that the request's route has Warm. Release 0.1.0 ignores it.
	headerWarm = "X-Ha-Warm"
	// headerWarming marks a warming request and holds the sender's epoch. Release 0.1.0 serves such a
	// request as one of a route with Standbys.
	headerWarming = "X-Ha-Warming"
	// maxWarmingResponse bounds what is read of a response to a request for one token.
	maxWarmingResponse = 16 << 20
)

// newWarmer is called for every gate, because the route at the client's gate decides on warming.
func (g *Gate) newWarmer() *warm.Warmer {
	w := g.cfg.Warming
	w.QueueBytes = cmp.Or(w.QueueBytes, min(warm.DefaultLimits.QueueBytes, g.cfg.Limits.KeptBytes/4))
	return warm.New(warm.Config{
		Limits:    warm.Limits{MinBytes: w.MinBytes, Queue: w.Queue, QueueBytes: w.QueueBytes, Concurrency: w.Concurrency},
		Successor: g.successor, Send: g.sendWarming, Overloaded: g.overloaded, Logger: g.log,
		Count: func(bytes int64) { g.kept.Add(bytes) },
	})
}

// overloaded reports whether the gate has used up half of its requests or of its body buffer.
func (g *Gate) overloaded() bool {
	return g.requests.Load() > int64(g.cfg.Limits.Requests+1)/2 || g.kept.Load() > g.cfg.Limits.KeptBytes/2 || g.full.Load()
}

// successor returns the standby to warm, or "" if there is none or this node is not the primary.
func (g *Gate) successor(group string) string {
	if g.cfg.Cluster.Primary(group).Node != g.cfg.Node {
		return ""
	}
	for _, node := range g.cfg.candidates(group) {
		if _, ok := g.cfg.Cluster.Peer(node); ok && node != g.cfg.Node {
			return node
		}
	}
	return ""
}

// offerWarming queues a request that the local primary has accepted. It runs when the response
// begins, so that the standby reads a long prompt while the primary still streams its answer.
func (g *Gate) offerWarming(x *exchange, t target, res *http.Response) {
	req := res.Request
	second := ""
	if t.balanced {
		second = x.balanced.second
	}
	if !x.Warm || t.local == nil || t.epoch == 0 && second == "" || res.StatusCode != http.StatusOK || !x.Generates {
		return
	}
	body, ok := x.body.whole(x.length)
	if !ok {
		g.warmer.Unbuffered(x.Group)
		return
	} else if x.Pinned {
		return
	}
	r := warm.Request{Group: x.Group, Node: second, URL: req.URL, Host: req.Host, Header: req.Header, Body: body}
	if r.Host == t.local.Address {
		r.Host = "" // the standby's model server has another address
	}
	g.warmer.Offer(r)
}

// sendWarming sends a warming request to the gate of a standby.
func (g *Gate) sendWarming(ctx context.Context, node string, r warm.Request) error {
	primary := g.cfg.Cluster.Primary(r.Group)
	peer, ok := g.cfg.Cluster.Peer(node)
	if !ok || r.Node == "" && primary.Node != g.cfg.Node {
		return warm.ErrRefused
	}
	client := r.Header.Get(headerClient)
	dropOurs(r.Header)
	if client != "" {
		r.Header.Set(headerClient, client)
		r.Header.Del("Authorization") // the standby's gate adds its own server's key
	}
	r.Header.Set(headerPass, peer.Pass)
	r.Header.Set(headerGroup, r.Group)
	r.Header.Set(headerWarming, strconv.FormatUint(primary.Epoch, 10))
	if r.Node != "" {
		r.Header.Set(headerBalance, "1")
	}
	if r.Host == "" {
		r.Header.Set(headerRewriteHost, "1")
	}
	res, err := postWarming(ctx, g.peers.http1, node, r)
	switch {
	case err != nil:
		return err
	case res.Header.Get(headerOutcome) == notStarted:
		return warm.ErrRefused
	case res.Header.Get(headerOutcome) != "":
		return errors.New(res.Header.Get(headerReason))
	}
	return warmingStatus(res)
}

// serveWarming serves a warming request from another gate, and reports whether r is one. It bypasses
// the path of client requests, so that no limit, log, trace or error rate sees it.
func (g *Gate) serveWarming(w http.ResponseWriter, r *http.Request) bool {
	if r.Header.Get(headerWarming) == "" || !g.fromGate(r) {
		return false
	}
	g.warmings.Add(1)
	defer g.warmings.Add(-1)
	if err := g.warmInstance(r); err != nil {
		outcome := unknown
		if errors.Is(err, warm.ErrRefused) {
			outcome = notStarted
		}
		w.Header().Set(headerOutcome, outcome)
		w.Header().Set(headerReason, err.Error())
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	return true
}

// warmInstance passes a warming request to the local standby.
func (g *Gate) warmInstance(r *http.Request) error {
	// The whole body is read first: net/http notices a canceled request only after that.
	kept := &body{src: r.Body, length: r.ContentLength, limit: 2 * g.cfg.Limits.KeptBody, total: g.cfg.Limits.KeptBytes, budget: &g.kept, lent: true}
	defer kept.settle()
	kept.ahead(r.ContentLength)
	body, whole := kept.whole(r.ContentLength)
	if !whole {
		return errors.New("the request body is truncated or too large for the standby's gate: see kept_body and kept_bytes in gate.limits")
	}
	group := r.Header.Get(headerGroup)
	epoch, _ := strconv.ParseUint(r.Header.Get(headerWarming), 10, 64) // 0 is older than any epoch
	b := g.local[group]
	balanced := r.Header.Get(headerBalance) != ""
	if !b.acceptsFallback() || g.granted(b, epoch, balanced) || b.count().Leased > 0 {
		return warm.ErrRefused
	}
	out := warm.Request{URL: r.URL, Host: r.Host, Header: r.Header.Clone(), Body: body}
	if r.Header.Get(headerRewriteHost) != "" {
		out.Host = ""
	}
	dropOurs(out.Header)
	out.Header.Set(headerGroup, group)
	if r.Header.Get(headerClient) != "" {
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
		res, err := postWarming(ctx, g.instances.http1, b.Address, out)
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
func (g *Gate) granted(b *localServer, epoch uint64, balanced bool) bool {
	_, primary := b.Lease()
	return primary && !balanced || g.cfg.Cluster.Primary(b.Group).Epoch > epoch
}

// awaitGrant returns when granted is true or ctx ends.
func (g *Gate) awaitGrant(ctx context.Context, b *localServer, epoch uint64, balanced bool) {
	for ctx.Err() == nil {
		cluster, roles := g.cfg.Cluster.Changed(), g.rolesChanged()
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
	req.Host, req.Header = cmp.Or(r.Host, host), r.Header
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

// warmingStatus reports a failure by its status alone, because an error's body may quote the prompt.
func warmingStatus(res *http.Response) error {
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("the model server responded with status %d", res.StatusCode)
	}
	return nil
}
