// SPDX-License-Identifier: Apache-2.0

// Package turn has what gates and servers must agree on about a turn: a request that its server
// runs at most once for each Idempotency-Key. contributing/design/turns.md describes the protocol.
package turn

import (
	"cmp"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

const (
	// HeaderKey has the same value in each repeat of a request.
	HeaderKey = "Idempotency-Key"
	// GateKeyPrefix starts a key that a gate has supplied. No client can repeat such a request.
	GateKeyPrefix = "hastate-"
	// HeaderRepeat marks a server's 503 after which the gate should repeat the turn.
	HeaderRepeat = "X-Hastate-Repeat"
	// HeaderReplayed marks a stored response.
	HeaderReplayed = "Idempotent-Replayed"
)

// Key returns a request's key, or "". The IETF draft puts it in quotes, and most clients do not.
func Key(header http.Header) string {
	return strings.Trim(cmp.Or(header.Get(HeaderKey), header.Get("X-"+HeaderKey)), `"`)
}

var validPattern = regexp.MustCompile(`^[A-Z]+:((/(\*|[^/*\s{}]*))+(/\*\*)?|/\*\*)$`)

// Patterns select requests. Each is METHOD:/PATH, in which * is one segment, and a final ** is any rest.
type Patterns []string

// Validate returns an error for the first pattern that is malformed.
func (p Patterns) Validate() error {
	for _, pattern := range p {
		if !validPattern.MatchString(pattern) {
			return fmt.Errorf("the turn %q must look like POST:/chats/*, "+
				"with * for one segment, or a final ** for any rest", pattern)
		}
	}
	return nil
}

// Match reports whether a request is a turn. path is percent-decoded.
func (p Patterns) Match(method, path string) bool {
	return slices.ContainsFunc(p, func(pattern string) bool {
		wanted, ok := strings.CutPrefix(pattern, method+":")
		return ok && matchSegments(strings.Split(wanted, "/"), strings.Split(path, "/"))
	})
}

func matchSegments(pattern, path []string) bool {
	for i, wanted := range pattern {
		switch {
		case i == len(path):
			return false
		case wanted == "**":
			return true
		case wanted != "*" && wanted != path[i]:
			return false
		}
	}
	return len(path) == len(pattern)
}
