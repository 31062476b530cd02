// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"io"
	"net/http"
)

// late reports whether the lease is over under which the instance beside this node was asked.
func (t target) late() bool { return t.local != nil && t.epoch != 0 && !t.local.Holds(t.epoch) }

// fenced reports whether an attempt at the local primary has lost its lease for good. It blocks
// while the attempt is paused. Nothing is buffered meanwhile: TCP flow control holds the sender.
func (t target) fenced(ctx context.Context, x *exchange) bool {
	if !t.late() || x.detached.Load() {
		return false
	}
	return t.local.AwaitLease == nil || !t.local.AwaitLease(ctx, t.epoch)
}

// Paused is to be called in place of RoleChanged when the lease of a group has lapsed but may
// return. It cuts only the requests that can move to a fallback. It does not block.
func (g *Gate) Paused(group string) {
	b := g.local[group]
	if b == nil {
		return
	}
	b.mu.Lock()
	for x := range b.running {
		movable := x.survivesCut()
		if x.fallback != nil && movable {
			x.cancel(errLeaseOver)
		}
	}
	b.mu.Unlock()
	g.PrimaryChanged()
}

// leasedInput keeps a client's input from reaching a paused instance: a streamed request body, or
// the messages of a WebSocket.
type leasedInput struct {
	io.ReadCloser
	socket io.Writer
	fenced func() bool
}

func (l *leasedInput) Read(p []byte) (int, error) {
	n, err := l.ReadCloser.Read(p)
	if l.fenced() {
		return 0, errLeaseOver
	}
	return n, err
}

func (l *leasedInput) Write(p []byte) (int, error) {
	if l.fenced() {
		return 0, errLeaseOver
	}
	return l.socket.Write(p)
}

// fenceBody applies the lease to a request body that is not sent at once.
func (t target) fenceBody(x *exchange, req *http.Request) {
	if t.local != nil && req.Body != nil && (x.grpc || req.ContentLength < 0 || req.ContentLength > smallBody) {
		req.Body = &leasedInput{ReadCloser: req.Body, fenced: func() bool { return t.fenced(req.Context(), x) }}
	}
}

// leased ends an answer of the instance beside this node with its lease: what comes later may be of a primary that was replaced.
type leased struct {
	io.Reader
	ctx  context.Context
	x    *exchange
	from target
	// modelled: it shows that the instance works.
	modelled bool
}

func (l *leased) Read(p []byte) (int, error) {
	n, err := l.Reader.Read(p)
	if l.from.fenced(l.ctx, l.x) {
		return 0, errLeaseOver
	}
	if l.modelled {
		l.from.local.noteProgress(p[:n])
	}
	return n, err
}
