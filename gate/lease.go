// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"io"
	"net/http"

	"github.com/hastate/hastate/gate/internal/attempts"
)

// late reports whether the lease under which the local instance got the attempt has ended.
func (t target) late() bool { return t.local != nil && t.epoch != 0 && !t.local.Holds(t.epoch) }

// fenced reports whether an attempt at the local primary has lost its lease for good. It blocks
// while the attempt is paused. Nothing is buffered meanwhile: TCP flow control holds the sender.
func (t target) fenced(ctx context.Context, a *liveAttempt) bool {
	if !t.late() || a.Kind() != attempts.Leased {
		return false
	}
	return t.local.AwaitLease == nil || !t.local.AwaitLease(ctx, t.epoch)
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
		a := x.attempt
		req.Body = &leasedInput{ReadCloser: req.Body, fenced: func() bool { return t.fenced(req.Context(), a) }}
	}
}

// leased ends a response of the local instance with its lease. Later output may be from a replaced primary.
type leased struct {
	io.Reader
	ctx     context.Context
	attempt *liveAttempt
	from    target
	// modelled: it shows that the instance works.
	modelled bool
}

func (l *leased) Read(p []byte) (int, error) {
	n, err := l.Reader.Read(p)
	if l.from.fenced(l.ctx, l.attempt) {
		return 0, errLeaseOver
	}
	if l.modelled {
		l.from.local.noteProgress(p[:n])
	}
	return n, err
}
