// SPDX-License-Identifier: Apache-2.0

package input

import (
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Text returns the content of a text file as UTF-8. A leading byte order mark selects the encoding,
// and is removed.
func Text(data []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), data) // these decoders refuse no input
	return text
}
