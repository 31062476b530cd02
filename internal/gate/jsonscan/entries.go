// SPDX-License-Identifier: Apache-2.0

package jsonscan

import (
	"slices"
	"strings"

	"github.com/tidwall/gjson"
)

// WithoutEntries returns a valid document without some entries of the array in a top-level field. The
// document itself may be that array.
func WithoutEntries(document []byte, field string, hidden func(gjson.Result) bool) []byte {
	array := gjson.ParseBytes(document)
	start, end := 0, len(document)
	if !array.IsArray() {
		array = gjson.GetBytes(document, field)
		start, end = array.Index, array.Index+len(array.Raw)
	}
	if !array.IsArray() {
		return document
	}

	var kept []string
	for _, entry := range array.Array() {
		if !hidden(entry) {
			kept = append(kept, entry.Raw)
		}
	}
	return slices.Concat(document[:start], []byte("["+strings.Join(kept, ",")+"]"), document[end:])
}
