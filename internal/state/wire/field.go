// SPDX-License-Identifier: Apache-2.0

package wire

import (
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
