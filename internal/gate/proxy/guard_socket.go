// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"errors"
	"io"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// messageFields are those in which a WebSocket's message may name a model.
var messageFields = append([]string{"model"}, reqinfo.AdapterFields...)

// The bits in the first two bytes of a WebSocket frame (RFC 6455, section 5.2).
const (
	frameReserved = 0x70
	frameControl  = 0x08
	frameOpcode   = 0x0f
	frameMasked   = 0x80
	frameLength   = 0x7f
)

// frameChecker follows the frames that a client sends, in constant memory. It fails at the end of a
// forbidden name, so the server never has the whole message.
type frameChecker struct {
	lacks func(name string) bool
	// finder scans the current message.
	finder jsonscan.Finder
	frameCursor
	// position is how much of the current frame's payload has passed.
	position uint64
	// plain is the buffer for a part of the payload without its mask.
	plain []byte
}

// check processes the next bytes from the client.
func (f *frameChecker) check(p []byte) error {
	for len(p) > 0 {
		n, isPayload := f.advance(p)
		var err error
		switch {
		case isPayload:
			err = f.checkPayload(p[:n])
		case f.header.isWhole():
			err = f.checkHeader()
		}
		if err != nil {
			return err
		}
		p = p[n:]
	}
	return nil
}

// checkHeader begins a frame.
func (f *frameChecker) checkHeader() error {
	if f.header[0]&frameReserved != 0 || f.header[1]&frameMasked == 0 {
		return errors.New("a WebSocket frame has an extension, or no mask")
	}

	f.position = 0
	beginsMessage := f.header[0]&frameOpcode != 0 && f.header[0]&frameControl == 0
	if beginsMessage {
		f.finder = jsonscan.Finder{Names: messageFields, OnValue: f.checkName}
	}
	return nil
}

// checkPayload scans a part of the current frame. A control frame may interrupt a message, and is no
// part of it.
func (f *frameChecker) checkPayload(part []byte) error {
	if f.header[0]&frameControl != 0 {
		return nil
	}
	mask := f.header[len(f.header)-maskBytes:]
	f.plain = append(f.plain[:0], part...)
	for i := range f.plain {
		f.plain[i] ^= mask[f.position%4]
		f.position++
	}
	return f.finder.Scan(f.plain)
}

func (f *frameChecker) checkName(name string) error {
	if f.lacks(name) {
		return errForbiddenName
	}
	return nil
}

// checkedSocket is a client's WebSocket whose messages are checked. A failed read closes it.
type checkedSocket struct {
	*socket
	frames frameChecker
	// refused is called with the reason for that.
	refused func(error)

	// mu guards the writes, and the following fields.
	mu sync.Mutex
	// sent follows the server's frames, because the gate's own must not interrupt one.
	sent frameCursor
	// refusal is nil until the gate ends the connection.
	refusal error
	// told is set once the client has been sent the close frame.
	told bool
}

// Read implements io.Reader.
func (s *checkedSocket) Read(p []byte) (int, error) {
	n, err := s.socket.Read(p)
	if refusal := s.frames.check(p[:n]); refusal != nil {
		s.refused(refusal)
		s.refuse(refusal)
		return 0, refusal
	}
	return n, err
}

// refuse tells the client why the connection ends, and waits briefly for it to close. Closing with its
// input unread could discard the close frame.
func (s *checkedSocket) refuse(refusal error) {
	s.mu.Lock()
	s.refusal = refusal
	s.tell()
	s.mu.Unlock()

	_ = s.SetReadDeadline(time.Now().Add(halfCloseTimeout)) // it fails only if the connection is gone
	_, _ = io.Copy(io.Discard, s.socket)
}

// tell sends the close frame, unless a frame of the server is unfinished. The caller holds mu.
func (s *checkedSocket) tell() {
	if s.told || s.sent.inFrame() {
		return
	}
	s.told = true
	_, _ = s.socket.Write(closeFrame(s.refusal.Error())) // the client may have left
	_ = s.CloseWrite()
}

// Write implements io.Writer. After a refusal, it drops all but the rest of the current frame.
func (s *checkedSocket) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.told {
		return len(p), nil
	}

	end := 0
	for end < len(p) && (s.refusal == nil || s.sent.inFrame()) {
		n, _ := s.sent.advance(p[end:])
		end += n
	}
	if n, err := s.socket.Write(p[:end]); err != nil {
		return n, err
	}
	if s.refusal != nil {
		s.tell()
	}
	return len(p), nil
}
