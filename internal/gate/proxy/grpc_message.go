// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/hastate/hastate/internal/gate/inference"
)

const (
	// grpcHeaderBytes is the size of the flag and the length that precede each gRPC message.
	grpcHeaderBytes = 5
	// maxMessageStart is how much of a message the gate reads to route it. Protobuf libraries write
	// fields by number, so the name and the parameters precede the tensors.
	maxMessageStart = 8 << 10
)

// messageLength returns the length in the header of a gRPC message.
func messageLength(header []byte) int64 { return int64(binary.BigEndian.Uint32(header[1:])) }

// nameInMessage returns the model in the first message of a known gRPC method, or "".
func (c *content) nameInMessage(method string) string {
	if !inference.NamesModelInMessage(method) {
		return ""
	}

	return string(firstField(c.messageStart())) // the name is field 1 in all of these methods
}

// firstField returns the bytes in field 1 of a protobuf message, or nil.
func firstField(message []byte) []byte {
	for len(message) > 0 {
		number, kind, length := protowire.ConsumeField(message)
		if length < 0 {
			return nil
		}
		if number == 1 && kind == protowire.BytesType {
			_, _, tagLength := protowire.ConsumeTag(message)
			value, _ := protowire.ConsumeBytes(message[tagLength:])
			return value
		}
		message = message[length:]
	}
	return nil
}

// messageStart returns the start of the request's first gRPC message, decompressed, and leaves the
// body as it was. It waits for that message. The result is empty if the gate cannot read it.
func (c *content) messageStart() []byte {
	// If a read fails, the attempt meets the same error, because HTTP/2 repeats it.
	body := c.r.Body
	start, _ := io.ReadAll(io.LimitReader(body, grpcHeaderBytes))
	var message []byte
	if len(start) == grpcHeaderBytes {
		message, _ = io.ReadAll(io.LimitReader(body, min(messageLength(start), maxMessageStart)))
	}
	c.r.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(slices.Concat(start, message)), body), body}

	if compressed := len(message) > 0 && start[0] != 0; compressed {
		return decompressStart(c.r.Header.Get("Grpc-Encoding"), message)
	}
	return message
}

// decompressStart returns the start of a compressed message, of which the rest may be missing.
func decompressStart(encoding string, compressed []byte) []byte {
	content, err := decompressMessage(encoding, bytes.NewReader(compressed))
	if err != nil {
		return nil
	}
	start, _ := io.ReadAll(io.LimitReader(content, maxMessageStart)) // it fails where the input ends
	return start
}

// decompressMessage returns the content of a compressed message.
func decompressMessage(encoding string, compressed io.Reader) (io.Reader, error) {
	switch strings.ToLower(encoding) {
	case "gzip":
		return gzip.NewReader(compressed)
	case "deflate":
		return zlib.NewReader(compressed)
	}
	return nil, fmt.Errorf("unknown gRPC encoding %.20q", encoding)
}
