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
	"time"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/warm"
)

// maxWarmingResponse bounds what is read of a response to a request for one token.
const maxWarmingResponse = 16 << 20

// successor returns the standby to warm, or "" if there is none or this node is not the primary.
func (g *Gate) successor(group string) string {
	if g.cfg.Cluster.Primary(group).Node != g.cfg.Node {
		return ""
	}
	for _, node := range g.cfg.Cluster.Candidates(group) {
		if _, hasGate := g.cfg.Cluster.Peer(node); hasGate && node != g.cfg.Node {
			return node
		}
	}
	return ""
}

// offerWarming offers the warmer a request that the local server has accepted, to warm the cache of
// the server that may get the conversation next. It runs when the response begins, so that the
// other server reads a long prompt while this one still streams its output.
func (v *Visit) offerWarming(res *http.Response) {
	request := v.request
	warmer := v.server.gate.Warmer

	// A balanced request warms its conversation's next choice, and a leased one the successor.
	nextChoice := ""
	if v.placement != nil {
		nextChoice = v.placement.Second
	}
	hasTarget := v.attempt.Epoch != 0 || nextChoice != ""
	generated := res.StatusCode == http.StatusOK && request.Info.Generates
	if !request.Warm || !hasTarget || !generated {
		return
	}
	if !kinds.Of(v.server.Kind).TextEngine {
		return // any other program may act on the copy
	}
	if v.server.LoadedModels != nil {
		return // the other server could unload a model for it
	}

	body, whole := request.Body.Whole(request.Length)
	if !whole {
		warmer.Unbuffered(request.Group)
		return
	}
	if request.Info.Pinned {
		return // it depends on this server's state
	}

	sent := res.Request
	prompt := warm.Request{
		Group:  request.Group,
		Node:   nextChoice,
		URL:    sent.URL,
		Host:   sent.Host,
		Header: sent.Header,
		Body:   body,
	}
	if prompt.Host == v.server.Address {
		prompt.Host = "" // the standby's model server has another address
	}
	warmer.Offer(prompt)
}

// sendWarming sends a warming request to the gate of a standby.
func (g *Gate) sendWarming(ctx context.Context, node string, prompt warm.Request) error {
	primary := g.cfg.Cluster.Primary(prompt.Group)
	peer, hasGate := g.cfg.Cluster.Peer(node)
	balanced := prompt.Node != ""
	// A prompt that names no node is for the successor, which only the current primary warms.
	noLongerPrimary := !balanced && primary.Node != g.cfg.Node
	if !hasGate || noLongerPrimary {
		return warm.ErrRefused
	}

	// Replace the headers of gates, but keep the name of the client's key.
	header := prompt.Header
	keyName := header.Get(protocol.HeaderClient)
	protocol.DropGateHeaders(header)
	if keyName != "" {
		header.Set(protocol.HeaderClient, keyName)
		header.Del("Authorization") // the standby's gate adds its own server's key
	}
	header.Set(protocol.HeaderPass, peer.Pass)
	header.Set(protocol.HeaderGroup, prompt.Group)
	header.Set(protocol.HeaderWarming, strconv.FormatUint(primary.Epoch, 10))
	if balanced {
		header.Set(protocol.HeaderBalance, "1")
	}
	if prompt.Host == "" {
		header.Set(protocol.HeaderRewriteHost, "1")
	}

	res, err := postWarming(ctx, g.cfg.Peers.HTTP1, node, prompt)
	if err != nil {
		return err
	}
	switch res.Header.Get(protocol.HeaderOutcome) {
	case "": // the gate reports no failure
		return warmingStatus(res)
	case protocol.OutcomeNotStarted:
		return warm.ErrRefused
	default:
		return errors.New(res.Header.Get(protocol.HeaderReason))
	}
}

// ServeWarming serves a warming request from another gate. No limit, log, trace or error rate sees
// it.
func (g *Gate) ServeWarming(w http.ResponseWriter, r *http.Request) {
	g.warmings.Add(1)
	defer g.warmings.Add(-1)

	if err := g.warmInstance(r); err != nil {
		failure := &protocol.Failure{
			Status:  http.StatusServiceUnavailable,
			Started: !errors.Is(err, warm.ErrRefused),
			Reason:  err.Error(),
		}
		failure.Write(w)
	}
}

// warmInstance passes a warming request to the local standby.
func (g *Gate) warmInstance(r *http.Request) error {
	// Read the whole body first: net/http notices a canceled request only after that.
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

	// Refuse it if the server is not available, or has a primary's work to do.
	group := r.Header.Get(protocol.HeaderGroup)
	epoch, _ := strconv.ParseUint(r.Header.Get(protocol.HeaderWarming), 10, 64) // 0 is older than any epoch
	balanced := r.Header.Get(protocol.HeaderBalance) != ""
	server := g.servers[group]
	if !server.AcceptsFallback() || server.leaseStopsWarming(epoch, balanced) || server.Count().Leased > 0 {
		return warm.ErrRefused
	}

	if !kinds.Of(server.Kind).TextEngine {
		return warm.ErrRefused // the sender's server may be of another kind
	}
	if time.Since(time.Unix(0, server.lastText.Load())) < tracker.ConversationTime && balanced {
		return warm.ErrRefused // it could displace a conversation of the server's own clients
	}

	// Build the request for the server.
	prompt := warm.Request{URL: r.URL, Host: r.Host, Header: r.Header.Clone(), Body: body}
	if r.Header.Get(protocol.HeaderRewriteHost) != "" {
		prompt.Host = ""
	}
	protocol.DropGateHeaders(prompt.Header)
	prompt.Header.Set(protocol.HeaderGroup, group)
	if r.Header.Get(protocol.HeaderClient) != "" { // the sender has removed the Authorization header
		server.authorize(prompt.Header)
	}

	// Send it, and cancel it if a lease is granted meanwhile.
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	watcher.Go(func() {
		server.awaitGrant(ctx, epoch, balanced)
		cancel(warm.ErrRefused)
	})
	return server.warming.Do(ctx, func(ctx context.Context) error { return server.runPrompt(ctx, prompt) })
}

// runPrompt has the server process a warming request.
func (s *Server) runPrompt(ctx context.Context, prompt warm.Request) error {
	res, err := postWarming(ctx, s.gate.Transports.HTTP1, s.Address, prompt)
	if err != nil {
		return err
	}
	if err := warmingStatus(res); err != nil {
		return err
	}

	// Count it as progress, or the canaries that waited behind it could add up to a failure.
	s.parts.Add(1)
	if s.Warmed != nil {
		s.Warmed()
	}
	return nil
}

// leaseStopsWarming reports whether the server has a lease, or any node was granted one after
// epoch, which is the latest that the sender knew. A grant precedes the promotion, whose canary
// must not wait behind a warming request. On a balanced route the server's own lease does not
// count, because the primary is warmed like any server.
func (s *Server) leaseStopsWarming(epoch uint64, balanced bool) bool {
	_, isPrimary := s.Lease()
	if isPrimary && !balanced {
		return true
	}
	return s.gate.cfg.Cluster.Primary(s.Group).Epoch > epoch
}

// awaitGrant returns when leaseStopsWarming is true or ctx ends.
func (s *Server) awaitGrant(ctx context.Context, epoch uint64, balanced bool) {
	cluster := s.gate.cfg.Cluster
	for ctx.Err() == nil {
		// Get the channels before the check, so that no change is missed.
		clusterChanged := cluster.Changed()
		rolesChanged := cluster.RolesChanged()
		if s.leaseStopsWarming(epoch, balanced) {
			return
		}
		select {
		case <-clusterChanged:
		case <-rolesChanged:
		case <-ctx.Done():
		}
	}
}

// postWarming sends a warming request to host and discards the response body.
func postWarming(
	ctx context.Context,
	transport http.RoundTripper,
	host string,
	prompt warm.Request,
) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "", bytes.NewReader(prompt.Body))
	if err != nil {
		return nil, fmt.Errorf("create the warming request: %w", err)
	}
	req.URL = &url.URL{
		Scheme:   "http",
		Host:     host,
		Path:     prompt.URL.Path,
		RawPath:  prompt.URL.RawPath,
		RawQuery: prompt.URL.RawQuery,
	}
	req.Host = cmp.Or(prompt.Host, host)
	req.Header = prompt.Header

	res, err := transport.RoundTrip(req)
	if err != nil {
		return nil, fmt.Errorf("send the warming request: %w", err)
	}

	_, readErr := io.Copy(io.Discard, io.LimitReader(res.Body, maxWarmingResponse))
	closeErr := res.Body.Close()
	if err := errors.Join(readErr, closeErr); err != nil {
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
