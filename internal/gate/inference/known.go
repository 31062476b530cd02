// SPDX-License-Identifier: Apache-2.0

package inference

import (
	"slices"
	"strings"
)

// knownPaths are patterns of the known APIs, by their first segment, which is no wildcard.
type knownPaths map[string]Rules

func known(patterns ...string) knownPaths {
	paths := knownPaths{}
	for _, r := range mustParse(patterns...) {
		first := ""
		if len(r.segments) > 0 {
			first = r.segments[0]
		}
		paths[first] = append(paths[first], r)
	}
	return paths
}

func mustParse(patterns ...string) Rules {
	rules, err := Parse(patterns...)
	if err != nil {
		panic(err)
	}
	return rules
}

// match reports whether a request matches a pattern. Only the plain spelling of a path does.
func (paths knownPaths) match(method, path string) bool {
	first, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	rules := paths[first]
	if rules == nil {
		return false
	}
	segments, plain := splitPlain(path)
	return plain && slices.ContainsFunc(rules, func(r rule) bool { return r.match(method, segments) })
}

// beginsKnownPath reports whether all that a pattern spells out is the start of a known API's path.
func beginsKnownPath(pattern []string) bool {
	start := pattern
	for len(start) > 0 && isWildcardSegment(start[len(start)-1]) {
		start = start[:len(start)-1]
	}
	begins := func(r rule) bool {
		return len(r.segments) > len(start) && slices.Equal(r.segments[:len(start)], start)
	}
	return len(start) == 0 || slices.ContainsFunc(stateless[start[0]], begins) ||
		slices.ContainsFunc(bound[start[0]], begins)
}

// literals is Rules.Literals for the known patterns.
func (paths knownPaths) literals(method, path string) int {
	first, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return paths[first].Literals(method, path)
}
