// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
)

// splitLines returns the lines of a text without their ends, which may be LF or CRLF.
func splitLines(text string) []string {
	text = string(input.Text([]byte(text)))
	text = strings.ReplaceAll(text, "\r\n", "\n")
	if text == "" {
		return nil
	}
	return strings.Split(strings.TrimSuffix(text, "\n"), "\n")
}

// hunk is one difference between an old and a new text.
type hunk struct {
	// start is where it begins in each.
	start   linePair
	removed []string
	added   []string
}

// linePair has the index of a line in the old text, and of one in the new text.
type linePair struct {
	from int
	to   int
}

// diff returns the hunks that turn one text into another. Like a patience diff, it aligns the texts
// at the lines that occur once in each. What differs between two such anchors is one hunk.
func diff(from, to []string) (hunks []hunk) {
	endOfTexts := linePair{from: len(from), to: len(to)}
	start := linePair{}
	for _, anchor := range append(anchors(from, to), endOfTexts) {
		if h, differs := hunkBetween(from, to, start, anchor); differs {
			hunks = append(hunks, h)
		}
		start = linePair{from: anchor.from + 1, to: anchor.to + 1}
	}
	return hunks
}

// hunkBetween returns the hunk for the lines from start up to end, without the equal lines at both
// edges. differs is false if no lines remain.
func hunkBetween(from, to []string, start, end linePair) (h hunk, differs bool) {
	for start.from < end.from && start.to < end.to && from[start.from] == to[start.to] {
		start.from++
		start.to++
	}
	for start.from < end.from && start.to < end.to && from[end.from-1] == to[end.to-1] {
		end.from--
		end.to--
	}
	h = hunk{start: start, removed: from[start.from:end.from], added: to[start.to:end.to]}
	return h, start != end
}

// anchors returns the longest sequence of lines that occur once in each text, and in the same order
// in both. A line that has moved is therefore left out.
func anchors(from, to []string) (pairs []linePair) {
	// This is the usual search for a longest increasing subsequence. tails[n] is the last link of
	// the chain of n lines that ends earliest in the new text. tails[0] is the empty chain.
	type link struct {
		linePair
		previous *link
	}
	tails := []*link{{to: -1}}

	inFrom := uniqueLines(from)
	inTo := uniqueLines(to)
	for i, line := range from {
		_, onceInFrom := inFrom[line]
		j, onceInTo := inTo[line]
		if !onceInFrom || !onceInTo {
			continue
		}
		length, _ := slices.BinarySearchFunc(tails, j, func(tail *link, j int) int { return tail.to - j })
		extended := &link{from: i, to: j, previous: tails[length-1]}
		if length == len(tails) {
			tails = append(tails, extended)
		} else {
			tails[length] = extended
		}
	}

	for last := tails[len(tails)-1]; last.previous != nil; last = last.previous {
		pairs = append(pairs, last.linePair)
	}
	slices.Reverse(pairs)
	return pairs
}

// uniqueLines returns the index of each line that occurs only once.
func uniqueLines(text []string) map[string]int {
	counts := map[string]int{}
	for _, line := range text {
		counts[line]++
	}
	indexes := map[string]int{}
	for i, line := range text {
		if counts[line] == 1 {
			indexes[line] = i
		}
	}
	return indexes
}

// sameDocument reports whether two YAML texts have the same keys and values.
func sameDocument(from, to []string) bool {
	var a, b yaml.Node
	return yaml.Unmarshal([]byte(strings.Join(from, "\n")), &a) == nil &&
		yaml.Unmarshal([]byte(strings.Join(to, "\n")), &b) == nil &&
		sameValue(&a, &b)
}

// diffYAML is diff without regard to quotes, comments and blank lines.
func diffYAML(from, to []string) []hunk {
	from, fromMeanings := meaningfulLines(from)
	to, toMeanings := meaningfulLines(to)
	hunks := diff(fromMeanings, toMeanings)
	for i, h := range hunks {
		hunks[i].removed = from[h.start.from:][:len(h.removed)]
		hunks[i].added = to[h.start.to:][:len(h.added)]
	}
	return hunks
}

// meaningfulLines returns the lines of a YAML text that say something, and for each a form that does
// not depend on how it is written.
func meaningfulLines(text []string) (lines, meanings []string) {
	for _, line := range text {
		content := strings.TrimLeft(line, " ")
		indent := line[:len(line)-len(content)]

		var document yaml.Node
		meaning := line // it may be part of a longer value
		if yaml.Unmarshal([]byte(content), &document) == nil {
			if len(document.Content) == 0 {
				continue
			}
			meaning = indent + meaningOf(&document)
		}
		lines = append(lines, line)
		meanings = append(meanings, meaning)
	}
	return lines, meanings
}

func meaningOf(node *yaml.Node) string {
	parts := []string{strconv.Itoa(int(node.Kind)), strconv.Quote(node.Value)}
	for _, child := range node.Content {
		parts = append(parts, meaningOf(child))
	}
	return "(" + strings.Join(parts, " ") + ")"
}
