// SPDX-License-Identifier: Apache-2.0

package inference

import (
	"fmt"
	"iter"
	"net/http"
	"slices"
	"strings"
)

var methods = []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete}

// Rules is a set of request patterns. Their methods take a path that is percent-decoded.
type Rules []rule

type rule struct {
	method   string // empty matches any
	segments []string
}

// Parse reads patterns of the form "[METHOD:]/path" or "METHOD /path". In the path, * is one
// segment and a final ** is one or more. A final slash makes no difference, and other characters
// may be percent-encoded.
func Parse(patterns ...string) (Rules, error) {
	var rules Rules
	for _, pattern := range patterns {
		parsed, ok := parseRule(pattern)
		if !ok {
			return nil, fmt.Errorf("invalid path pattern %q: write it as /predict, POST:/models/*/run or GET:/ui/**, "+
				"with * for a parameter",
				pattern)
		}
		rules = append(rules, parsed)
	}
	return rules, nil
}

func parseRule(pattern string) (_ rule, ok bool) {
	method, path, hasPath := strings.Cut(pattern, "/")
	method = strings.ToUpper(strings.Trim(method, ": "))
	if !hasPath || (method != "" && !slices.Contains(methods, method)) {
		return rule{}, false
	}

	segments := segmentsOf(withoutFinalSlash("/" + path))
	for i, written := range segments {
		isWildcard := written == "*" || (written == "**" && i == len(segments)-1)
		segment := decode(written)
		if onlyDots(segment) || (!isWildcard && strings.ContainsAny(segment, "*/")) {
			return rule{}, false
		}
		segments[i] = segment
	}
	return rule{method: method, segments: segments}, true
}

// Matches reports whether a request matches a rule however a server reads its path, or is the
// preflight of one that may.
func (rules Rules) Matches(method, path string) bool { return rules.Specificity(method, path) > 0 }

// MatchesByWildcard is Matches for the rules that have a wildcard, which may stand for an ID.
func (rules Rules) MatchesByWildcard(method, path string) bool {
	return slices.ContainsFunc(slices.Collect(rules.covering(method, path)), rule.hasWildcard)
}

// OpenAll reports whether a rule has every path for a method, as /** does.
func (rules Rules) OpenAll(method string) bool {
	return slices.ContainsFunc(rules, func(r rule) bool { return r.match(method, []string{""}) })
}

// MatchesAsOwn is Matches without the wildcards that also catch mistyped requests of the known APIs,
// such as /** and /v1/*.
func (rules Rules) MatchesAsOwn(method, path string) bool {
	for r := range rules.covering(method, path) {
		if !r.hasWildcard() || !beginsKnownPath(r.segments) {
			return true
		}
	}
	return false
}

// OpenJobs reports whether the rules look like those of jobs that the known APIs do not have: one has
// a wildcard for an ID, and the path before that takes a POST.
func (rules Rules) OpenJobs() bool {
	return slices.ContainsFunc(rules, func(r rule) bool {
		id := slices.IndexFunc(r.segments, isWildcardSegment)
		if id < 0 {
			return false
		}
		collection := "/" + strings.Join(r.segments[:id], "/")
		return rules.Matches(http.MethodPost, collection) && !Job(http.MethodGet, collection+"/id")
	})
}

// Specificity is 0 if no rule matches a request. Otherwise it grows with the literal segments of
// the best rule that does, and among equals is higher if that rule has a method.
func (rules Rules) Specificity(method, path string) int {
	best := 0
	for r := range rules.covering(method, path) {
		specificity := 1 + 2*r.literals()
		if r.method != "" {
			specificity++
		}
		best = max(best, specificity)
	}
	return best
}

// covering yields the rules that a request matches as it is written, and in each other reading.
func (rules Rules) covering(method, path string) iter.Seq[rule] {
	return func(yield func(rule) bool) {
		if len(rules) == 0 || !strings.HasPrefix(path, "/") {
			return
		}
		written := segmentsOf(path)
		for _, r := range rules {
			if r.matchAnyEnding(method, written) && r.contains(method, path) && !yield(r) {
				return
			}
		}
	}
}

// contains reports whether no server can read a matching path as one outside the rule.
func (r rule) contains(method, path string) bool {
	// The operator has written this very path, or has opened all of them.
	if !r.hasWildcard() || r.segments[0] == "**" {
		return true
	}
	readings, complete := Readings(path)
	return complete && !slices.ContainsFunc(readings, func(reading string) bool {
		// Servers differ in what ".." removes after an empty segment or an encoded slash.
		segments := segmentsOf(reading)
		return slices.Contains(segments, "..") || !r.matchAnyEnding(method, segments)
	})
}

// Denies reports whether some server may read a request as one that matches a rule. A preflight
// passes, since it may be for another method.
func (rules Rules) Denies(method, path string) bool {
	if len(rules) == 0 || method == http.MethodOptions {
		return false
	}
	readings, complete := Readings(path)
	return !complete || slices.ContainsFunc(readings, func(reading string) bool {
		segments := segmentsOf(reading)
		matches := func(r rule) bool { return r.matchAnyEnding(method, segments) }
		return slices.Contains(segments, "..") || slices.ContainsFunc(rules, matches)
	})
}

// matchAnyEnding is match with or without a final slash. Servers redirect from one to the other.
func (r rule) matchAnyEnding(method string, segments []string) bool {
	if len(segments) == 0 {
		// Any server may get GET /, so /** need not take it from the others.
		reads := method == http.MethodGet || method == http.MethodHead
		return r.match(method, nil) || (!reads && r.match(method, []string{""}))
	}
	last := len(segments) - 1
	return r.match(method, segments) || (segments[last] == "" && r.match(method, segments[:last]))
}

func (r rule) match(method string, segments []string) bool {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	// A browser's CORS preflight precedes a request with any method.
	return (r.method == "" || r.method == method || method == http.MethodOptions) && r.matchPath(segments)
}

func (r rule) matchPath(segments []string) bool {
	for i, want := range r.segments {
		switch {
		case i == len(segments):
			return false
		case want == "**":
			return true
		case segments[i] == "" || (want != "*" && want != segments[i]):
			return false
		}
	}
	return len(segments) == len(r.segments)
}

func (r rule) hasWildcard() bool { return r.literals() < len(r.segments) }

func isWildcardSegment(segment string) bool { return strings.HasPrefix(segment, "*") }

// literals counts the segments that are no wildcard.
func (r rule) literals() int {
	count := 0
	for _, segment := range r.segments {
		if !isWildcardSegment(segment) {
			count++
		}
	}
	return count
}

// Literals returns how many segments of a request's path the best matching rule spells out, or -1.
func (rules Rules) Literals(method, path string) int {
	return (rules.Specificity(method, path)+1)/2 - 1
}
