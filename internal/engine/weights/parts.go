// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
)

// maxParts bounds Parts, which go with each request from one gate to another.
const maxParts = 32

// Parts identifies what decides a model's answers besides its weights, such as its chat template. It
// has NAME=HASH for each part that is known, in the form of a URL's query.
//
// Two servers are compared only in the parts that both know. So a release may add a part, but a hash that
// is computed in a new way needs a new name.
type Parts string

// NewParts returns the Parts for some contents, by their names.
func NewParts(contents map[string]string) Parts {
	names := slices.Sorted(maps.Keys(contents))
	query := url.Values{}
	for _, name := range names[:min(len(names), maxParts)] {
		query.Set(name, fmt.Sprintf("%.4x", sha256.Sum256([]byte(contents[name]))))
	}
	return Parts(query.Encode())
}

// And returns the parts of both, whose names must differ.
func (p Parts) And(more Parts) Parts {
	return Parts(strings.Trim(string(p+"&"+more), "&"))
}

// difference returns the name of a part that both know and that differs, or "".
func (p Parts) difference(other Parts) string {
	if p == other {
		return ""
	}
	for mine := range strings.SplitSeq(string(p), "&") {
		name, hash, _ := strings.Cut(mine, "=")
		for theirs := range strings.SplitSeq(string(other), "&") {
			otherName, otherHash, _ := strings.Cut(theirs, "=")
			if name == otherName && hash != otherHash {
				name, _ = url.QueryUnescape(name) // a malformed one counts as unknown
				return name
			}
		}
	}
	return ""
}
