// SPDX-License-Identifier: Apache-2.0

// Package apikeys reads and reloads a file of named client keys, and records in the cluster which
// keys were removed.
package apikeys

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hastate/hastate/internal/base/input"
)

const maxFileBytes = 4 << 20

// entry matches "name: key", also with another separator, quotes or a comment.
var entry = regexp.MustCompile(
	`^["']?([\pL\pN_][\pL\pM\pN_.@+-]{0,127})["']?(\s*[:=]\s*|\s+)["']?([!$-&(-9;<>-~][!#-&(-~]*)["']?(?:\s+#.*)?$`,
)

// names is indexed by digest, so the time of a lookup says nothing about a key.
type names map[[sha256.Size]byte]string

// File is a key file. Only one goroutine may call Reload.
type File struct {
	Policies
	path     string
	names    atomic.Pointer[names]
	problem  atomic.Pointer[string]
	warnings atomic.Pointer[[]string]
	// seen is the content at the last read.
	seen []byte
	// applied is the content from which names was made.
	applied []byte
}

// Open reads a file with at least one key. Errors never quote the file.
func Open(path string) (*File, error) {
	f := &File{path: path}
	content, err := f.read()
	if err == nil {
		err = f.apply(content)
	}
	if err == nil && len(*f.names.Load()) == 0 {
		err = fmt.Errorf("%s has no keys: write one NAME: KEY per line", path)
	}
	return f, err
}

// Name returns the name of a key, or "" if the key is unknown.
func (f *File) Name(key string) string { return (*f.names.Load())[sha256.Sum256([]byte(key))] }

// HasOther reports whether any key has another name.
func (f *File) HasOther(name string) bool {
	for _, other := range *f.names.Load() {
		if other != name {
			return true
		}
	}
	return false
}

// Reload applies the file once two calls have found the same content, so that a half-written file
// locks nobody out. If the file is invalid, the previous keys stay.
func (f *File) Reload() {
	content, err := f.read()
	if err == nil && bytes.Equal(content, f.seen) && !bytes.Equal(content, f.applied) {
		err = f.apply(content)
	}
	f.seen = content
	problem := ""
	if err != nil {
		problem = "its gate cannot reload the client keys, and keeps the previous ones: " + err.Error()
	} else if len(*f.names.Load()) == 0 {
		problem = "its gate refuses all clients, because " + f.path + " has no keys"
	}
	f.problem.Store(&problem)
}

// Problem says what the last Reload found wrong, or is empty.
func (f *File) Problem() string {
	if p := f.problem.Load(); p != nil {
		return *p
	}
	return ""
}

func (f *File) read() ([]byte, error) {
	file, err := os.Open(f.path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	content, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if len(content) > maxFileBytes {
		return nil, fmt.Errorf("%s is larger than %d MiB", f.path, maxFileBytes>>20)
	}
	return content, err
}

func (f *File) apply(content []byte) error {
	var lines []line
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u00a0", " ").Replace(string(input.Text(content)))
	for i, text := range strings.Split(text, "\n") {
		if text = strings.TrimSpace(text); text == "" || text[0] == '#' || text == "---" {
			continue
		}
		m := entry.FindStringSubmatch(text)
		options := ""
		if parts := withOptions.FindStringSubmatch(text); m == nil && parts != nil {
			m = entry.FindStringSubmatch(parts[1])
			options = strings.Join(strings.Fields(parts[2]), " ")
		}
		if m == nil {
			return fmt.Errorf(
				"%s, line %d: expected NAME: KEY, with one word each and a key in ASCII, or # before a comment",
				f.path, i+1,
			)
		}
		lines = append(lines, line{number: i + 1, name: m[1], separator: m[2], key: m[3], options: options})
	}
	policies, err := f.policiesOf(lines)
	if err != nil {
		return err
	}
	all := names{}
	clearKeys := slices.ContainsFunc(lines, line.isClear)
	longKeys := slices.ContainsFunc(lines, func(l line) bool { return len(l.key) >= minKeyLength })
	var notes, short []int
	for _, l := range lines {
		if l.isNote(len(all) == 0, clearKeys, longKeys) {
			notes = append(notes, l.number)
			continue
		}
		digest := sha256.Sum256([]byte(l.key))
		if other := all[digest]; other != "" && other != l.name {
			return fmt.Errorf("%s, line %d: an earlier line gives this key another name", f.path, l.number)
		}
		all[digest] = l.name
		if len(l.key) < minKeyLength {
			short = append(short, l.number)
		}
	}
	warnings := slices.Concat(
		f.warning(notes,
			"this looks like a title or note, and is not used as a key: put # before it, or use a longer key"),
		f.warning(
			short,
			fmt.Sprintf("a key of fewer than %d characters can be guessed: use one from 'openssl rand -hex 24'",
				minKeyLength),
		),
	)
	f.applied = content
	f.byName.Store(&policies) // first, so that a new key is never without its policy
	f.names.Store(&all)
	f.warnings.Store(&warnings)
	return nil
}

// warning returns one warning for all the lines, or none.
func (f *File) warning(lines []int, text string) []string {
	if len(lines) == 0 {
		return nil
	}
	where := fmt.Sprintf("%s, line %d", f.path, lines[0])
	if len(lines) > 1 {
		where += fmt.Sprintf(" and %d more", len(lines)-1)
	}
	return []string{where + ": " + text}
}

// Warnings lists the ignored lines and the weak keys of the file that is in effect.
func (f *File) Warnings() []string { return *f.warnings.Load() }
