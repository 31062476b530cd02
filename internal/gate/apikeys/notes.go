// SPDX-License-Identifier: Apache-2.0

package apikeys

import (
	"regexp"
	"strings"
	"unicode"
)

// minKeyLength is the length below which a key may be guessed, and is hard to tell from a word.
const minKeyLength = 16

// line is a line of the file that has the form of an entry.
type line struct {
	number    int
	name      string
	separator string
	key       string
	options   string
	// digest is that of the client's key. key may be the same, in hex.
	digest digest
	// note is set if the line is a title or a note, and no key.
	note bool
}

var (
	// heading matches the second word of a title, and columnName with columnKey a table's header.
	heading    = regexp.MustCompile(`(?i)^(?:(?:api[-_]?)?(?:keys|tokens|secrets)|\w+:)$`)
	columnName = regexp.MustCompile(`(?i)^(?:names?|client|user|api)$`)
	columnKey  = regexp.MustCompile(`(?i)^<?(?:(?:api[-_]?)?key|token|value)>?$`)
	// label matches the first word of a note.
	label = regexp.MustCompile(`(?i)^(?:notes?|todo|fixme|warning|important|caution|title|description|comment|` +
		`(?:last[-_]?)?(?:updated|modified|changed|rotated)|created|generated|exported|expires|date|owner|maintainer|` +
		`contact|author|version|source|status|environment|format|see)$`)
	capitalized = regexp.MustCompile(`^[A-Z][a-z]+$`)
	// prose matches a word, a number or a date, and reference an email address, a URL or a
	// timestamp.
	prose     = regexp.MustCompile(`^(?:\(?[A-Za-z][a-z]*(?:-[a-z]+)?|[A-Z]+|v?\d{1,4}(?:[-./]\d{1,4}){0,2})[.!)]?$`)
	reference = regexp.MustCompile(`^(?:[\w.+-]+@[\w-]+\.[\w.-]+|https?://\S+|\d{4}-\d\d-\d\dT[\d:.+Z-]+)$`)
)

// isNote reports whether a line is a title or note that lacks its #. Two plain words can also be a
// name and a short key. They are taken for a title only if the file writes its keys in another way,
// and they come before the first key or begin with a capital.
func (l line) isNote(beforeKeys, clearKeys, longKeys bool) bool {
	short := len(l.key) < minKeyLength
	switch {
	case label.MatchString(l.name):
		return reference.MatchString(l.key) || short && prose.MatchString(l.key)
	case !short:
		return false
	case heading.MatchString(l.key), columnName.MatchString(l.name) && columnKey.MatchString(l.key):
		return true
	case longKeys && capitalized.MatchString(l.name) && capitalized.MatchString(l.key):
		return true
	}
	return !l.isClear() && clearKeys && prose.MatchString(l.key) && (beforeKeys || unicode.IsUpper([]rune(l.name)[0]))
}

// isWord reports whether a line would make a key of a short word.
func (l line) isWord() bool {
	isNoLetter := func(r rune) bool { return !unicode.IsLetter(r) }
	return !l.note && len(l.key) < minKeyLength && !strings.ContainsFunc(l.key, isNoLetter)
}

// isClear reports whether a line has more than two short words and a space.
func (l line) isClear() bool {
	return len(l.key) >= minKeyLength || strings.TrimSpace(l.separator) != ""
}
