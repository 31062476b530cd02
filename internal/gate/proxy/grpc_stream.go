// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"google.golang.org/grpc/codes"

	"github.com/hastate/hastate/internal/gate/inference"
)

// A gRPC client reconnects if its stream ends with UNAVAILABLE, as it does when a server dies. For a
// stream that is reset, or that ends within a message, it reports INTERNAL.

// maxHeldMessage is the size of the largest message that a gate passes on only when it is whole.
const maxHeldMessage = 4 << 20

// isGRPCStream reports whether a gRPC call is known not to be unary, even without a response.
func (call *request) isGRPCStream() bool {
	stillSends := call.Body != nil && !call.Body.Ended.Load()
	return stillSends || call.Info.Session || inference.Session(http.MethodPost, call.Info.ServerPath)
}

// watchGRPC prepares a response to a client's gRPC call for endLostGRPC. Another gate gets a reset,
// by which it knows that the response is cut.
func (call *request) watchGRPC(res *http.Response) {
	isGRPC := res.StatusCode == http.StatusOK && isGRPCType(res.Header.Get("Content-Type"))
	if call.GRPC && isGRPC && !call.FromGate() {
		call.rewriting.messages = &wholeMessages{ReadCloser: res.Body}
		res.Body = call.rewriting.messages
	}
}

// endLostGRPC is deferred. It ends a response whose server was lost with a status, in place of the
// reset for which the reverse proxy has panicked.
func (call *request) endLostGRPC() {
	if call.rewriting.messages == nil || !call.rewriting.messages.lost {
		return
	}
	if cause := recover(); cause != nil && cause != http.ErrAbortHandler { //nolint:errorlint // as in net/http
		panic(cause)
	}

	code := codes.Unavailable
	message := "the stream of group " + strconv.Quote(call.Group) + " has lost its model server"
	if call.content.forbidden.Load() {
		code = codes.PermissionDenied
		message = errForbiddenName.Error()
	}
	header := call.reply.Header()
	header.Set(http.TrailerPrefix+"Grpc-Status", strconv.Itoa(int(code)))
	header.Set(http.TrailerPrefix+"Grpc-Message", url.PathEscape(message))
}

// wholeMessages is the body of a gRPC response, without a last message that was cut.
type wholeMessages struct {
	io.ReadCloser
	// ready has what is left of the current message, or the header of a large one.
	ready bytes.Buffer
	// unread counts the bytes of a large message that have yet to pass.
	unread int64
	// lost is set once a read has failed.
	lost bool
}

// Read implements io.Reader.
func (m *wholeMessages) Read(p []byte) (n int, err error) {
	if m.ready.Len() == 0 && m.unread == 0 {
		err = m.readMessage()
	}
	switch {
	case m.ready.Len() > 0:
		n, _ = m.ready.Read(p)
	case err == nil:
		n, err = m.ReadCloser.Read(p[:min(int64(len(p)), m.unread)])
		m.unread -= int64(n)
	}
	m.lost = err != nil && !errors.Is(err, io.EOF)
	return n, err
}

// readMessage fills ready. What a server has sent before an orderly end passes, even if it is no
// whole message.
func (m *wholeMessages) readMessage() error {
	const keptCapacity = 64 << 10
	if m.ready.Cap() > keptCapacity {
		m.ready = bytes.Buffer{}
	}

	_, err := io.CopyN(&m.ready, m.ReadCloser, grpcHeaderBytes)
	if err == nil {
		length := messageLength(m.ready.Bytes())
		if length > maxHeldMessage {
			m.unread = length
			return nil
		}
		_, err = io.CopyN(&m.ready, m.ReadCloser, length)
	}

	switch {
	case !errors.Is(err, io.EOF) && err != nil:
		m.ready.Reset()
		return err
	case m.ready.Len() > 0:
		return nil // the next read meets any end again
	}
	return err
}
