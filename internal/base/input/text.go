// SPDX-License-Identifier: Apache-2.0

package input

import (
	"bytes"
	"encoding/binary"
	"unicode/utf16"
)

const byteOrderMark = "\ufeff"

// Text returns the content of a text file as UTF-8 without a leading byte order mark. It converts
// UTF-16 with a byte order mark, which Windows PowerShell writes.
func Text(data []byte) []byte {
	var order binary.ByteOrder
	switch even := len(data)%2 == 0; {
	case even && bytes.HasPrefix(data, []byte{0xff, 0xfe}):
		order = binary.LittleEndian
	case even && bytes.HasPrefix(data, []byte{0xfe, 0xff}):
		order = binary.BigEndian
	default:
		return bytes.TrimPrefix(data, []byte(byteOrderMark))
	}
	units := make([]uint16, 0, len(data)/2)
	for i := 2; i < len(data); i += 2 {
		units = append(units, order.Uint16(data[i:]))
	}
	return []byte(string(utf16.Decode(units)))
}
