// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"encoding/binary"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
)

// tag is the first byte of a field whose number is below 16: number<<3 | wire type.
type tag byte

const (
	varint    = tag(protowire.VarintType)
	delimited = tag(protowire.BytesType)
)

// field is one of an encoded message. The zero value is one that is left to the library.
type field struct {
	tag    tag
	number uint64 // the value of a varint
	bytes  []byte // that of a delimited one, in the memory of the message
}

// cut cuts the first field off b, which is not empty.
func cut(b []byte) (f field, rest []byte) {
	v, n := protowire.ConsumeVarint(b[1:])
	if b[0] >= 0x80 || n < 0 {
		return field{}, nil
	}
	switch t, rest := tag(b[0]), b[1+n:]; {
	case t&7 == varint:
		return field{tag: t, number: v}, rest
	case t&7 == delimited && v <= uint64(len(rest)):
		return field{tag: t, bytes: rest[:v]}, rest[v:]
	}
	return field{}, nil
}

// setText reports whether the field is UTF-8, as a string has to be, and stores a copy then.
func (f field) setText(to *string) bool {
	if !utf8.Valid(f.bytes) {
		return false
	}
	*to = string(f.bytes)
	return true
}

// The functions below leave out a zero value, as proto3 does, but for a nested message.

func sizeNumber(v uint64) int {
	if v == 0 {
		return 0
	}
	return 1 + protowire.SizeVarint(v)
}

func appendNumber(b []byte, t tag, v uint64) []byte {
	if v == 0 {
		return b
	}
	return binary.AppendUvarint(append(b, byte(t)), v)
}

func sizeBytes[T string | []byte](v T) int {
	if len(v) == 0 {
		return 0
	}
	return sizeNested(len(v))
}

func appendBytes[T string | []byte](b []byte, t tag, v T) []byte {
	if len(v) == 0 {
		return b
	}
	return append(beginNested(b, t, len(v)), v...)
}

func sizeNested(size int) int { return 1 + protowire.SizeBytes(size) }

func beginNested(b []byte, t tag, size int) []byte {
	return binary.AppendUvarint(append(b, byte(t)), uint64(size))
}
