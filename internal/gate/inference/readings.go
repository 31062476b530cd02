// SPDX-License-Identifier: Apache-2.0

package inference

import (
	"encoding/hex"
	"path"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"
)

// A path with more than maxReadings, or whose readings have more than maxReadingBytes, is too
// ambiguous to judge.
const (
	maxReadings     = 256
	maxReadingBytes = 256 << 10
)

// normalizations are what a server, or a proxy before it, may do to a decoded path before it
// chooses a handler.
var normalizations = []func(string) string{
	decode,
	norm.NFKC.String,
	func(p string) string { return strings.ReplaceAll(p, `\`, "/") },
	func(p string) string { return before(p, "?#\x00") },
	func(p string) string { return mapSegments(p, func(s string) string { return before(s, ";") }) },
	func(p string) string { return mapSegments(p, strings.TrimSpace) },
	resolve,
}

// Readings returns a percent-decoded path, and all that servers may make of it. complete is false
// if there are too many.
func Readings(written string) (readings []string, complete bool) {
	readings = []string{written}
	if _, plain := splitPlain(withoutFinalSlash(written)); plain && !strings.HasSuffix(written, "//") {
		return readings, true
	}

	// Apply each normalization to each result, until none is new.
	for i := 0; i < len(readings); i++ {
		if len(readings) > maxReadings || len(readings)*len(written) > maxReadingBytes {
			return readings, false
		}
		for _, normalize := range normalizations {
			if reading := normalize(readings[i]); !slices.Contains(readings, reading) {
				readings = append(readings, reading)
			}
		}
	}
	return readings, true
}

// splitPlain returns the segments of a path. It reports false if a server might normalize the path to
// another: by resolving dot segments, merging slashes, decoding it again or removing parameters.
func splitPlain(p string) (segments []string, plain bool) {
	unusual := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`%\;?#`, r) }
	if !strings.HasPrefix(p, "/") || strings.ContainsFunc(p, unusual) {
		return nil, false
	}
	segments = segmentsOf(p)
	return segments, !slices.ContainsFunc(segments, onlyDots)
}

// segmentsOf returns none for "/". After any other final slash, the last one is empty.
func segmentsOf(p string) []string {
	rest := strings.TrimPrefix(p, "/")
	if rest == "" {
		return nil
	}
	return strings.Split(rest, "/")
}

// onlyDots is also true for an empty segment.
func onlyDots(segment string) bool { return strings.Trim(segment, ".") == "" }

func withoutFinalSlash(p string) string {
	if p == "/" {
		return p
	}
	return strings.TrimSuffix(p, "/")
}

// decode replaces the valid percent escapes, and keeps the others, as Python does.
func decode(text string) string {
	var decoded []byte
	for i := 0; i < len(text); i++ {
		next := text[i]
		if next == '%' && i+2 < len(text) {
			if value, err := hex.DecodeString(text[i+1 : i+3]); err == nil {
				next = value[0]
				i += 2
			}
		}
		decoded = append(decoded, next)
	}
	return string(decoded)
}

// resolve merges slashes and resolves dot segments. It keeps a final slash.
func resolve(p string) string {
	resolved := path.Clean(p)
	if strings.HasSuffix(p, "/") && resolved != "/" {
		resolved += "/"
	}
	return resolved
}

// before returns the text up to the first of some characters.
func before(text, characters string) string {
	if i := strings.IndexAny(text, characters); i >= 0 {
		return text[:i]
	}
	return text
}

func mapSegments(p string, change func(string) string) string {
	segments := strings.Split(p, "/")
	for i, segment := range segments {
		segments[i] = change(segment)
	}
	return strings.Join(segments, "/")
}
