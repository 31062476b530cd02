// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"sync/atomic"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// copyBuffers are for readAhead.
var copyBuffers buffer.CopyPool

// readAhead buffers the start of a response before the client gets any of it, so that the request
// can be retried if the server is lost meanwhile. It replaces res.Body with a *bufferedBody. If it
// stops before the end of the body, a later loss cannot be retried, and it records why in
// Result.Unprotected.
func (g *Gate) readAhead(call *call, res *http.Response) error {
	// The client of a two-way stream may need the headers before it sends anything to respond to.
	if call.MayAwaitResponse() {
		call.Result.Unprotected = unreadable
		return nil
	}

	// A JSON document is useless in part, so all of it is read, as is a turn's response of known
	// length. Any other body may be a stream, and only its first part is read.
	limit := int64(1) // one read
	obstacle := unreadable
	knownToEnd := res.ContentLength >= 0 || call.Info.Generates || call.Info.ModelSpecific
	isWholeTurn := call.isTurn.Load() && res.ContentLength >= 0
	if isWholeTurn || (exchange.IsJSON(res) && knownToEnd) {
		limit = g.cfg.Limits.KeptBody
		obstacle = tooLong
	}

	body := &bufferedBody{rest: res.Body, budget: &g.cfg.Kept}
	res.Body = body
	chunk := copyBuffers.Get()
	defer copyBuffers.Put(chunk)
	for body.size < limit {
		// A small body is read even if the gate's buffer is full.
		if body.size >= buffer.FreeReservation && g.cfg.Kept.Load() >= g.cfg.Limits.KeptBytes {
			break
		}
		n, err := body.rest.Read(chunk)
		body.head.Write(chunk[:n])
		body.size += int64(n)
		g.cfg.Kept.Add(int64(n))
		if errors.Is(err, io.EOF) {
			body.whole = true
			return nil
		}
		if err != nil {
			return err
		}
	}
	call.Result.Unprotected = obstacle
	return nil
}

// bufferedBody is a response body whose start was read ahead.
type bufferedBody struct {
	// head has the bytes that were read ahead and not yet passed on.
	head bytes.Buffer
	rest io.ReadCloser
	// size is how many bytes were read ahead. They count against budget until Close.
	size   int64
	budget *atomic.Int64
	// whole is set if all of the body was read ahead.
	whole bool
}

func (b *bufferedBody) Read(p []byte) (int, error) {
	if b.head.Len() > 0 {
		return b.head.Read(p)
	}
	return b.rest.Read(p)
}

func (b *bufferedBody) Close() error {
	b.budget.Add(-b.size)
	b.size = 0
	return b.rest.Close()
}
