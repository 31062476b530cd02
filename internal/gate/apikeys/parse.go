// SPDX-License-Identifier: Apache-2.0

package apikeys

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
)

// entry matches "name: key", also with another separator, quotes or a comment.
var entry = regexp.MustCompile(
	`^["']?([\pL\pN_][\pL\pM\pN_.@+-]{0,127})["']?(\s*[:=]\s*|\s+)["']?([!$-&(-9;<>-~][!#-&(-~]*)["']?(?:\s+#.*)?$`,
)

// hashedKey matches a key that is given by its digest. That has two words, so that an older release
// refuses the line, and does not take the digest for a key.
var hashedKey = regexp.MustCompile(`^([^#\s]+\s+)sha256[ :]([0-9a-f]{64})\b`)

// digest is the SHA-256 of a key.
type digest = [sha256.Size]byte

// parseDigest returns the zero digest for a text that is none.
func parseDigest(text string) digest {
	decoded, err := hex.DecodeString(text)
	if err != nil || len(decoded) != sha256.Size {
		return digest{}
	}
	return digest(decoded)
}

func splitLines(content []byte) []string {
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u00a0", " ").Replace(string(input.Text(content)))
	return strings.Split(text, "\n")
}

// parse returns the lines of a file that have the form of an entry. path is for errors.
func parse(path string, content []byte) (lines []line, err error) {
	for i, text := range splitLines(content) {
		text = strings.TrimSpace(text)
		if text == "" || text[0] == '#' || text == "---" {
			continue
		}
		l, ok := parseLine(text)
		if !ok {
			return nil, fmt.Errorf(
				"%s, line %d: expected NAME: KEY, with one word each and a key in ASCII, or # before a comment",
				path, i+1,
			)
		}
		l.number = i + 1
		lines = append(lines, l)
	}

	clearKeys := slices.ContainsFunc(lines, line.isClear)
	longKeys := slices.ContainsFunc(lines, func(l line) bool { return len(l.key) >= minKeyLength })
	beforeKeys := true
	for i, l := range lines {
		lines[i].note = l.isNote(beforeKeys, clearKeys, longKeys)
		beforeKeys = beforeKeys && lines[i].note
	}
	return lines, nil
}

func parseLine(text string) (l line, ok bool) {
	hashed := hashedKey.MatchString(text)
	text = hashedKey.ReplaceAllString(text, "$1$2")
	m := entry.FindStringSubmatch(text)
	if parts := withOptions.FindStringSubmatch(text); m == nil && parts != nil {
		m = entry.FindStringSubmatch(parts[1])
		l.options = strings.Join(strings.Fields(parts[2]), " ")
	}
	if m == nil {
		return l, false
	}

	l.name = m[1]
	l.separator = m[2]
	l.key = m[3]
	l.digest = sha256.Sum256([]byte(l.key))
	if hashed {
		l.digest = parseDigest(l.key)
	}
	return l, true
}

// wordsOf returns what could be a key in a line that may be invalid, up to its comment.
func wordsOf(text string) (words []string) {
	for field := range strings.FieldsSeq(text) {
		if field[0] == '#' {
			break
		}
		words = append(words, strings.Trim(field, `"'`))
		// The name and its separator may come first, without a space.
		if i := strings.IndexAny(field, ":="); i >= 0 {
			words = append(words, strings.Trim(field[i+1:], `"'`))
		}
	}
	return words
}

// Hashed returns a key file that admits the same clients as content, and reveals no key. path is
// for errors.
func Hashed(path string, content []byte) ([]byte, error) {
	lines, err := parse(path, content)
	if err != nil {
		return nil, err
	}
	hashed := []byte("# The clients' keys, as hashes.\n")
	for _, l := range lines {
		if !l.note {
			text := fmt.Sprintf("%s: sha256 %x %s", l.name, l.digest, l.options)
			hashed = append(hashed, strings.TrimSpace(text)+"\n"...)
		}
	}
	return hashed, nil
}
