// SPDX-License-Identifier: Apache-2.0

// Package apikeys reads and reloads a file of named client keys, and records in the cluster which
// keys were removed.
package apikeys

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync/atomic"
)

const maxFileBytes = 4 << 20

// names is indexed by digest, so the time of a lookup says nothing about a key.
type names map[digest]string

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
	// intact is set while names has all the keys of applied.
	intact bool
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
// locks nobody out. A missing file has no keys. An invalid one adds no key, but removes those that
// it lacks.
func (f *File) Reload() {
	content, err := f.read()
	missing := errors.Is(err, fs.ErrNotExist)
	if missing {
		err = nil
	}
	inEffect := f.intact && bytes.Equal(content, f.applied)
	if err == nil && bytes.Equal(content, f.seen) && !inEffect {
		err = f.apply(content)
		if err != nil {
			f.keepOnlyKeysIn(content)
		}
	}
	f.seen = content

	problem := ""
	switch {
	case err != nil:
		problem = "its gate cannot reload the client keys, and accepts no new one: " + err.Error()
	case len(*f.names.Load()) > 0:
	case missing:
		problem = "its gate refuses all clients, because " + f.path + " is missing"
	default:
		problem = "its gate refuses all clients, because " + f.path + " has no keys"
	}
	f.problem.Store(&problem)
}

// keepOnlyKeysIn drops each key that an invalid file no longer has on a line that begins with its name.
func (f *File) keepOnlyKeysIn(content []byte) {
	before := *f.names.Load()
	kept := names{}
	for _, text := range splitLines(content) {
		for _, word := range wordsOf(text) {
			for _, digest := range []digest{sha256.Sum256([]byte(word)), parseDigest(word)} {
				name, known := before[digest]
				if known && strings.HasPrefix(strings.TrimLeft(text, " \t\"'"), name) {
					kept[digest] = name
				}
			}
		}
	}
	f.names.Store(&kept)
	f.intact = false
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
	lines, err := parse(f.path, content)
	if err != nil {
		return err
	}
	policies, err := f.policiesOf(lines)
	if err != nil {
		return err
	}
	all := names{}
	var notes, short []int
	for _, l := range lines {
		if l.note {
			notes = append(notes, l.number)
			continue
		}
		if other := all[l.digest]; other != "" && other != l.name {
			return fmt.Errorf("%s, line %d: an earlier line gives this key another name", f.path, l.number)
		}
		all[l.digest] = l.name
		if len(l.key) < minKeyLength {
			short = append(short, l.number)
		}
	}
	// Beside real keys, a word is rather a remark, such as "ci: revoked".
	word := slices.IndexFunc(lines, line.isWord)
	if word >= 0 && len(short) < len(lines)-len(notes) {
		return fmt.Errorf("%s, line %d: a key that is a short word can be guessed: "+
			"use one from 'openssl rand -hex 24', or put # before a remark", f.path, lines[word].number)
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
	f.intact = true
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
