// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"encoding/binary"
	"errors"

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
	// header is that of the current frame, or its start.
	header []byte
	// left is how much of that frame's payload is still to come.
	left uint64
	// position is how much of it has passed.
	position uint64
	// plain is the buffer for a part of the payload without its mask.
	plain []byte
}

// check processes the next bytes from the client.
func (f *frameChecker) check(p []byte) error {
	for len(p) > 0 {
		if f.left == 0 {
			if err := f.addToHeader(p[0]); err != nil {
				return err
			}
			p = p[1:]
			continue
		}

		part := p[:min(uint64(len(p)), f.left)]
		p = p[len(part):]
		f.left -= uint64(len(part))
		if err := f.checkPayload(part); err != nil {
			return err
		}
	}
	return nil
}

// headerLength returns the size of the current header, as far as its start shows.
func (f *frameChecker) headerLength() int {
	const start, mask = 2, 4
	if len(f.header) < start {
		return start
	}
	switch f.header[1] & frameLength {
	case 126:
		return start + 2 + mask
	case 127:
		return start + 8 + mask
	}
	return start + mask
}

// addToHeader processes a byte that belongs to no payload.
func (f *frameChecker) addToHeader(b byte) error {
	if len(f.header) == f.headerLength() {
		f.header = f.header[:0] // that frame has ended
	}
	f.header = append(f.header, b)
	if len(f.header) < f.headerLength() {
		return nil
	}
	if f.header[0]&frameReserved != 0 || f.header[1]&frameMasked == 0 {
		return errors.New("a WebSocket frame has an extension, or no mask")
	}

	f.position = 0
	f.left = uint64(f.header[1] & frameLength)
	switch f.left {
	case 126:
		f.left = uint64(binary.BigEndian.Uint16(f.header[2:]))
	case 127:
		f.left = binary.BigEndian.Uint64(f.header[2:])
	}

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
	mask := f.header[len(f.header)-4:]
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
}

// Read implements io.Reader.
func (s *checkedSocket) Read(p []byte) (int, error) {
	n, err := s.socket.Read(p)
	if refusal := s.frames.check(p[:n]); refusal != nil {
		s.refused(refusal)
		return 0, refusal
	}
	return n, err
}
