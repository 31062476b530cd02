// SPDX-License-Identifier: Apache-2.0

package proxy

import "encoding/binary"

// maskBytes is the size of the mask, which ends the header of a client's frame.
const maskBytes = 4

// frameHeader is the header of a frame, or its start.
type frameHeader []byte

// isWhole reports whether the payload comes next.
func (h frameHeader) isWhole() bool {
	length := 2
	if len(h) < length {
		return false
	}
	if h[1]&frameMasked != 0 {
		length += maskBytes
	}
	switch h[1] & frameLength {
	case 126:
		length += 2
	case 127:
		length += 8
	}
	return len(h) == length
}

// payloadLength reads a whole header.
func (h frameHeader) payloadLength() uint64 {
	switch h[1] & frameLength {
	case 126:
		return uint64(binary.BigEndian.Uint16(h[2:]))
	case 127:
		return binary.BigEndian.Uint64(h[2:])
	}
	return uint64(h[1] & frameLength)
}

// frameCursor is a position in the frames of one direction.
type frameCursor struct {
	// header is that of the current frame.
	header frameHeader
	// left is how much of that frame's payload is still to come.
	left uint64
}

// advance moves over the first n bytes of p, which is not empty: one byte of a header, or payload of
// one frame.
func (c *frameCursor) advance(p []byte) (n int, isPayload bool) {
	if c.left > 0 {
		payload := p[:min(uint64(len(p)), c.left)]
		c.left -= uint64(len(payload))
		return len(payload), true
	}

	if c.header.isWhole() {
		c.header = c.header[:0] // that frame has ended
	}
	c.header = append(c.header, p[0])
	if c.header.isWhole() {
		c.left = c.header.payloadLength()
	}
	return 1, false
}

// inFrame reports whether a frame has begun and not ended.
func (c *frameCursor) inFrame() bool {
	return c.left > 0 || (len(c.header) > 0 && !c.header.isWhole())
}

// closeFrame returns a server's close frame for a violated policy. reason is ASCII.
func closeFrame(reason string) []byte {
	const finalClose, policyViolation, maxPayload = 0x88, 1008, 125
	payload := append(binary.BigEndian.AppendUint16(nil, policyViolation), reason...)
	payload = payload[:min(len(payload), maxPayload)]
	return append([]byte{finalClose, byte(len(payload))}, payload...) //nolint:gosec // at most maxPayload
}
