// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"path"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// merged is a generated file together with the operator's edits.
type merged struct {
	lines []string
	// editedLine is the number of the existing file's first line that has an edit, or 0. If a
	// generated change collides with an edit, it is the line of that edit.
	editedLine int
	// conflict is set if the file cannot have both the generated change and the edits.
	conflict bool
}

// content returns the text to write. Without edits, that is the generated text byte for byte.
func (m merged) content(generated string) string {
	if slices.Equal(m.lines, splitLines(generated)) {
		return generated
	}
	return strings.Join(append(m.lines, ""), "\n")
}

// merge is a three-way merge of a file. before is what the last run generated, existing is what the
// operator has made of that, and after is what this run generates.
func merge(name string, before, existing, after []string) merged {
	edits := diff(before, existing)
	changes := diff(before, after)

	// The file may already have the settings that this run generates. If the run changes nothing,
	// the file stays. Otherwise the operator has made the same change, and the generated text
	// replaces the file, unless that would lose an edited comment.
	if equivalent(name, existing, after) {
		if len(changes) == 0 {
			return merged{lines: existing}
		}
		commentsUnedited := slices.Equal(comments(before), comments(existing))
		if commentsUnedited {
			return merged{lines: after}
		}
	}
	if len(edits) == 0 {
		return merged{lines: after}
	}

	// Add the edits to the generated changes.
	combined := slices.Clone(changes)
	for _, edit := range edits {
		i := slices.IndexFunc(changes, edit.overlaps)
		switch {
		case i < 0: // no change touches the same lines
			combined = append(combined, edit)
		case edit.includes(changes[i]): // the operator has already made that change
			combined[i] = edit
		case changes[i].includes(edit): // the edit has moved into FleetFile
		case path.Base(name) == ConfigFile && edit.onlyAdds() && changes[i].onlyAdds():
			combined[i] = joinAdditions(edit, changes[i])
		default:
			return merged{editedLine: edit.lineNumber, conflict: true}
		}
	}
	lines := applyHunks(before, combined)

	// An edit and a change in different places may both have added the same key, which makes the
	// result invalid. Without a change, an invalid file is not a conflict.
	_, valid := meaning(name, lines)
	return merged{lines: lines, editedLine: edits[0].lineNumber, conflict: !valid && len(changes) > 0}
}

// joinAdditions returns a hunk with the lines that an edit and a change both add at one place in a
// YAML file. Those that are indented more come first, because they continue the mapping above.
func joinAdditions(edit, change hunk) hunk {
	indentation := func(h hunk) int { return len(h.lines[0]) - len(strings.TrimLeft(h.lines[0], " ")) }
	joined := change
	joined.lines = slices.Concat(change.lines, edit.lines)
	if indentation(edit) > indentation(change) {
		joined.lines = slices.Concat(edit.lines, change.lines)
	}
	return joined
}

// applyHunks returns a text with hunks that do not overlap. It sorts them in place.
func applyHunks(old []string, hunks []hunk) (lines []string) {
	slices.SortFunc(hunks, func(a, b hunk) int { return a.start - b.start })
	copied := 0
	for _, h := range hunks {
		lines = append(lines, old[copied:h.start]...)
		lines = append(lines, h.lines...)
		copied = h.end
	}
	return append(lines, old[copied:]...)
}

// comments returns what follows the # of each line that has one.
func comments(lines []string) (list []string) {
	for _, line := range lines {
		if _, comment, found := strings.Cut(line, "#"); found {
			list = append(list, comment)
		}
	}
	return list
}

// equivalent reports whether two versions of a file differ only in their order, their comments and
// their formatting.
func equivalent(name string, a, b []string) bool {
	first, valid := meaning(name, a)
	second, _ := meaning(name, b)
	return valid && reflect.DeepEqual(first, second)
}

// meaning returns what a file says, for comparison. For YAML that is the decoded value, and
// otherwise the sorted lines that are not empty or comments.
func meaning(name string, lines []string) (value any, valid bool) {
	if path.Ext(name) == ".yaml" {
		err := yaml.Unmarshal([]byte(strings.Join(lines, "\n")), &value)
		return value, err == nil
	}
	settings := slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return line == "" || line[0] == '#' })
	slices.Sort(settings)
	return strings.Join(settings, "\n"), true
}
