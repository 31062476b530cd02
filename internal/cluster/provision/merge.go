// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"path"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
)

// hunk replaces the lines from start up to end of one text with those at line of another.
type hunk struct {
	start int
	end   int
	line  int
	text  []string
}

// includes reports whether h makes the other change, and at most adds lines after it.
func (h hunk) includes(other hunk) bool {
	n := len(other.text)
	return h.start == other.start &&
		h.end == other.end &&
		len(h.text) >= n &&
		slices.Equal(h.text[:n], other.text) &&
		(n > 0 || len(h.text) == 0)
}

func lines(text string) []string {
	if text = strings.ReplaceAll(string(input.Text([]byte(text))), "\r\n", "\n"); text == "" {
		return nil
	}
	return strings.Split(strings.TrimSuffix(text, "\n"), "\n")
}

// diff compares two texts along the lines that occur once in each.
func diff(from, to []string) (hunks []hunk) {
	index := func(text []string) map[string]int {
		at := map[string]int{}
		for i, line := range text {
			if _, twice := at[line]; twice {
				i = -1
			}
			at[line] = i
		}
		return at
	}
	inFrom := index(from)
	inTo := index(to)
	i := 0
	j := 0
	add := func(end, toEnd int) {
		for i < end && j < toEnd && from[i] == to[j] {
			i++
			j++
		}
		for i < end && j < toEnd && from[end-1] == to[toEnd-1] {
			end--
			toEnd--
		}
		if i < end || j < toEnd {
			hunks = append(hunks, hunk{i, end, j + 1, to[j:toEnd]})
		}
	}
	// ends[n] is the best chain of n lines that are in the same order in both texts, so a moved
	// line is left out.
	type match struct {
		a        int
		b        int
		previous *match
	}
	ends := []*match{{b: -1}}
	for a, line := range from {
		if b, found := inTo[line]; found && b >= 0 && inFrom[line] == a {
			n, _ := slices.BinarySearchFunc(ends, b, func(m *match, b int) int { return m.b - b })
			ends = slices.Replace(ends, n, min(n+1, len(ends)), &match{a, b, ends[n-1]})
		}
	}
	var chain []*match
	for m := ends[len(ends)-1]; m.previous != nil; m = m.previous {
		chain = append(chain, m)
	}
	for _, m := range slices.Backward(chain) {
		add(m.a, m.b)
		i = m.a + 1
		j = m.b + 1
	}
	add(len(from), len(to))
	return hunks
}

// merged is a generated file together with the operator's edits.
type merged struct {
	text []string
	// editedLine is the first line of the existing file that has an edit, or 0. With conflict, it
	// is one that the generated change would lose.
	editedLine int
	conflict   bool
}

// merge applies the change from before to after to a file that may have been edited since it was
// before.
func merge(name string, before, existing, after []string) merged {
	edits := diff(before, existing)
	changes := diff(before, after)
	if equivalent(name, existing, after) &&
		(len(changes) == 0 || len(diff(comments(before), comments(existing))) == 0) {
		return merged{text: map[bool][]string{true: existing, false: after}[len(changes) == 0]}
	}
	if len(edits) == 0 {
		return merged{text: after}
	}
	all := slices.Clone(changes)
	for _, edit := range edits {
		i := slices.IndexFunc(changes, func(c hunk) bool {
			return c.start == edit.start || c.start < edit.end && edit.start < c.end
		})
		if i < 0 {
			all = append(all, edit)
		} else if edit.includes(changes[i]) {
			all[i] = edit
		} else {
			return merged{editedLine: edit.line, conflict: true}
		}
	}
	slices.SortFunc(all, func(a, b hunk) int { return a.start - b.start })
	result := merged{editedLine: edits[0].line}
	at := 0
	for _, h := range all {
		result.text = slices.Concat(result.text, before[at:h.start], h.text)
		at = h.end
	}
	result.text = append(result.text, before[at:]...)
	_, valid := meaning(name, result.text) // both may have added the same key
	result.conflict = !valid && len(changes) > 0
	return result
}

func comments(text []string) (list []string) {
	for _, line := range text {
		if _, comment, found := strings.Cut(line, "#"); found {
			list = append(list, comment)
		}
	}
	return list
}

// equivalent reports whether two texts differ only in their order and formatting.
func equivalent(name string, a, b []string) bool {
	first, valid := meaning(name, a)
	second, _ := meaning(name, b)
	return valid && reflect.DeepEqual(first, second)
}

func meaning(name string, text []string) (value any, valid bool) {
	if path.Ext(name) == ".yaml" {
		err := yaml.Unmarshal([]byte(strings.Join(text, "\n")), &value)
		return value, err == nil
	}
	settings := slices.DeleteFunc(slices.Clone(text), func(line string) bool { return line == "" || line[0] == '#' })
	return strings.Join(slices.Sorted(slices.Values(settings)), "\n"), true
}

// describeChange returns the lines that differ, with - and +, and without secrets.
func describeChange(name string, from, to []string) (list []string) {
	show := func(sign string, text []string) {
		for _, line := range text {
			key, _, found := strings.Cut(line, map[string]string{envFile: "=", gateKeysFile: ":"}[path.Base(name)])
			switch {
			case path.Ext(name) == ".yaml" || name == KeepalivedFile:
				list = append(list, sign+hideSecrets(line))
			case found && keyName.MatchString(key) && path.Base(name) == gateKeysFile:
				list = append(list, sign+key+":(hidden)"+keyOptions.FindString(strings.TrimSpace(line[len(key)+1:])))
			case found && keyName.MatchString(key):
				list = append(list, sign+line[:len(key)+1]+"(hidden)")
			case !slices.Contains(list, sign+"(hidden)"):
				list = append(list, sign+"(hidden)")
			}
		}
	}
	for _, h := range diff(from, to) {
		show("- ", from[h.start:h.end])
		show("+ ", h.text)
	}
	return list
}
