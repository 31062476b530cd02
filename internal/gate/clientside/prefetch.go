// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net/http"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// prefetched is the response that a hedge got, until the client's call takes it.
type prefetched struct {
	// attempt is the hedge's entry in the table.
	attempt *exchange.Attempt
	// ctx is the context of that attempt.
	ctx context.Context
	res *http.Response
	// digest is the requestDigest of the request that res answers.
	digest [sha256.Size]byte
}

// prefetch keeps the response of a hedge, and waits for its first output. Only a response
// with status 200 can win the race.
func (c *call) prefetch(req *http.Request, res *http.Response) *protocol.Failure {
	// Store the response before any failure is returned, so that End closes it.
	c.prefetched = &prefetched{attempt: c.attempt, ctx: req.Context(), res: res, digest: c.requestDigest(req)}
	if res.StatusCode != http.StatusOK {
		return &protocol.Failure{Final: true, Reason: "the model server responded with status " + res.Status}
	}

	if stream := dialect.OfStream(res); stream != nil {
		return awaitOutput(res, stream)
	}

	body := bufio.NewReaderSize(res.Body, 1)
	exchange.SetReader(res, body)
	expectsBody := res.ContentLength != 0
	if _, err := body.Peek(1); err != nil && expectsBody {
		return upstream.Failure(err)
	}
	return nil
}

// awaitOutput buffers a stream until it has had output. A server may open a stream although it hangs
// too.
func awaitOutput(res *http.Response, stream *dialect.Dialect) *protocol.Failure {
	const maxBuffered = 1 << 20 // a stream that has sent that much counts as working
	var buffered bytes.Buffer
	source := res.Body
	defer exchange.SetReader(res, io.MultiReader(&buffered, source))

	scanner := dialect.OutputScanner{Stream: stream}
	part := make([]byte, 4<<10)
	for buffered.Len() < maxBuffered {
		n, err := source.Read(part)
		buffered.Write(part[:n])
		switch {
		case scanner.Scan(part[:n]):
			return nil
		case errors.Is(err, io.EOF):
			return &protocol.Failure{Final: true, Reason: "the model server ended its stream without output"}
		case err != nil:
			return upstream.Failure(err)
		}
	}
	return nil
}

// takePrefetched returns the hedge's response, if there is one and its request was the
// same as req. It discards a response to another request.
func (c *call) takePrefetched(req *http.Request) *http.Response {
	if c.prefetched == nil {
		return nil
	}
	if c.prefetched.digest != c.requestDigest(req) {
		c.discardPrefetched()
		return nil
	}
	res := c.prefetched.res
	c.prefetched = nil
	return res
}

// discardPrefetched closes the hedge's response, if there is one.
func (c *call) discardPrefetched() {
	if c.prefetched != nil {
		_ = c.prefetched.res.Body.Close() // it is not wanted
		c.prefetched = nil
	}
}

// requestDigest identifies a request that resumes a stream. It is zero for the client's own
// request.
func (c *call) requestDigest(req *http.Request) [sha256.Size]byte {
	if !c.resuming() {
		return [sha256.Size]byte{}
	}
	// The body is in memory (see replaceBody), so none of these calls fails.
	hash := sha256.New()
	body, _ := req.GetBody()
	_, _ = io.WriteString(hash, req.URL.Path+"\n")
	_, _ = io.Copy(hash, body)
	return [sha256.Size]byte(hash.Sum(nil))
}
