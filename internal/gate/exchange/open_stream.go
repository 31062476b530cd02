// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"io"
	"sync"
)

// openStream is the body of a gRPC call whose client may still send. Close interrupts a Read,
// because the HTTP/2 transport reports a lost server only when its Read has returned.
type openStream struct {
	*io.PipeReader
	// start begins to copy the client's body. An attempt that never reads leaves that untouched.
	start func()
}

func newOpenStream(body io.ReadCloser) *openStream {
	reader, writer := io.Pipe()
	copyBody := func() { // it ends with the client's request at the latest
		_, err := io.Copy(writer, body)
		_ = writer.CloseWithError(err) // neither fails
		_ = body.Close()
	}
	return &openStream{PipeReader: reader, start: sync.OnceFunc(func() { go copyBody() })}
}

// Read implements io.Reader.
func (s *openStream) Read(p []byte) (int, error) {
	s.start()
	return s.PipeReader.Read(p)
}
