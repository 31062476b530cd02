// SPDX-License-Identifier: Apache-2.0

package jsonscan

import (
	"fmt"
	"slices"
	"strings"
)

// ErrLongValue is a Finder's error for a string that it would have to cut.
var ErrLongValue = fmt.Errorf("a name in the request is longer than %d bytes", MaxToken)

// Finder reports the strings that some fields have, at any depth of a document that arrives in parts.
// Such a field may also have an array of strings.
type Finder struct {
	// Names are those of the fields. Case does not matter.
	Names []string
	// OnValue gets each string. Its error ends the scan.
	OnValue func(string) error

	// quoted follows the current string.
	quoted Scanner
	// text is the latest string as raw JSON, cut at MaxToken.
	text []byte
	// wanted is set within the value of such a field.
	wanted bool
	// inArray is set if that value is an array.
	inArray bool
}

// Scan processes the next part of the document.
func (f *Finder) Scan(p []byte) error {
	for len(p) > 0 {
		if !f.quoted.inString {
			f.step(p[0])
			p = p[1:]
			continue
		}

		n := f.quoted.skipString(p)
		f.text = append(f.text, p[:min(n, MaxToken-len(f.text))]...)
		p = p[n:]
		switch {
		case !f.wanted:
		case len(f.text) == MaxToken:
			return ErrLongValue
		case !f.quoted.inString:
			if err := f.OnValue(strings.Clone(View(f.text).Str)); err != nil {
				return err
			}
		}
	}
	return nil
}

// step processes a byte outside strings.
func (f *Finder) step(c byte) {
	switch c {
	case '"':
		f.quoted.inString = true
		f.text = append(f.text[:0], c)
	case ':':
		name := View(f.text).Str
		f.wanted = slices.ContainsFunc(f.Names, func(known string) bool { return strings.EqualFold(name, known) })
		f.text = f.text[:0]
	case '[':
		f.inArray = f.wanted
	case ',':
		f.wanted = f.wanted && f.inArray
	case '{', '}', ']':
		f.wanted = false
		f.inArray = false
	}
}
