// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"

	"google.golang.org/protobuf/encoding/protowire"
)

// checkMessages checks the messages of a gRPC call while they pass, because each may name another
// model, and may do so twice. A forbidden name aborts the call before the server has the whole message.
func (c *content) checkMessages() {
	checked, sink := io.Pipe()
	messages := messageChecker{
		source:   c.r.Body,
		encoding: c.r.Header.Get("Grpc-Encoding"),
		allowed:  c.call.grant.mayName,
	}
	c.r.Body = checked
	context.AfterFunc(c.r.Context(), func() { _ = checked.Close() })
	go func() { // it ends with the request at the latest
		err := messages.copyTo(sink)
		if errors.Is(err, errForbiddenName) {
			c.forbidden.Store(true)
		}
		sink.CloseWithError(err)
	}()
}

var errForbiddenName = errors.New("a message names a model that the API key may not use")

// messageChecker reads the gRPC messages of a request.
type messageChecker struct {
	source io.Reader
	// encoding is that of the compressed messages.
	encoding string
	allowed  func(model string) bool
}

// copyTo passes the messages on until one fails its check. It returns io.EOF after the last.
func (m messageChecker) copyTo(sink io.Writer) error {
	for {
		header := make([]byte, grpcHeaderBytes)
		if _, err := io.ReadFull(m.source, header); err != nil {
			return err
		}
		lagging := &laggingWriter{sink: sink, held: header}
		message := io.TeeReader(io.LimitReader(m.source, messageLength(header)), lagging)

		if err := m.check(message, header[0] != 0); err != nil {
			return err
		}
		if _, err := io.Copy(io.Discard, message); err != nil { // what follows compressed content
			return err
		}
		if _, err := sink.Write(lagging.held); err != nil {
			return err
		}
	}
}

// check reads the fields of one message. The name is field 1 in all known methods.
func (m messageChecker) check(message io.Reader, compressed bool) (err error) {
	if compressed {
		message, err = decompressMessage(m.encoding, message)
		if err != nil {
			return errors.Join(errForbiddenName, err)
		}
	}
	fields := bufio.NewReader(message)
	for {
		if _, err := fields.Peek(1); errors.Is(err, io.EOF) {
			return nil
		}
		err := m.checkField(fields)
		if errors.Is(err, io.EOF) {
			return io.ErrUnexpectedEOF
		}
		if err != nil {
			return err
		}
	}
}

// checkField reads the next field.
func (m messageChecker) checkField(fields *bufio.Reader) error {
	tag, err := binary.ReadUvarint(fields)
	if err != nil {
		return err
	}
	number, kind := protowire.DecodeTag(tag)

	var length uint64
	switch kind {
	case protowire.VarintType:
		_, err = binary.ReadUvarint(fields)
	case protowire.Fixed32Type:
		length = 4
	case protowire.Fixed64Type:
		length = 8
	case protowire.BytesType:
		length, err = binary.ReadUvarint(fields)
	default:
		return errForbiddenName // a group, which the known messages do not have
	}
	if err != nil {
		return err
	}

	// Skip any other field. A server may drop the upper bits of a tag that is too long.
	if number > 1 && tag <= math.MaxUint32 {
		_, err = fields.Discard(int(min(length, math.MaxInt32)))
		return err
	}
	if number != 1 || length > maxModelBytes {
		return errForbiddenName
	}
	name := make([]byte, length)
	if _, err := io.ReadFull(fields, name); err != nil {
		return err
	}
	if !m.allowed(string(name)) {
		return errForbiddenName
	}
	return nil
}

// laggingWriter holds back its latest write.
type laggingWriter struct {
	sink io.Writer
	held []byte
}

// Write implements io.Writer.
func (w *laggingWriter) Write(p []byte) (int, error) {
	if _, err := w.sink.Write(w.held); err != nil {
		return 0, err
	}
	w.held = append(w.held[:0], p...)
	return len(p), nil
}
