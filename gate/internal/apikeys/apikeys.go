// SPDX-License-Identifier: Apache-2.0

// Package apikeys reads and reloads a file of named client keys.
package apikeys

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/hastate/hastate/internal/base/input"
)

const maxFileBytes = 4 << 20

// entry matches "name: key", also with another separator, quotes or a comment.
var entry = regexp.MustCompile(`^["']?([\pL\pN_][\pL\pM\pN_.@+-]{0,127})["']?(?:\s*[:=]\s*|\s+)["']?([!$-&(-9;<>-~][!#-&(-~]*)["']?(?:\s+#.*)?$`)

// names is indexed by digest, so the time of a lookup says nothing about a key.
type names map[[sha256.Size]byte]string

// File is a key file. Only one goroutine may call Reload.
type File struct {
	path    string
	names   atomic.Pointer[names]
	problem atomic.Pointer[string]
	// seen is the content at the last read, and applied is the content of names.
	seen, applied []byte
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
	all := names{}
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u00a0", " ").Replace(string(input.Text(content)))
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' || line == "---" {
			continue
		}
		m := entry.FindStringSubmatch(line)
		if m == nil {
			return fmt.Errorf("%s, line %d: expected NAME: KEY, with one word each and a key in ASCII", f.path, i+1)
		}
		digest := sha256.Sum256([]byte(m[2]))
		if other := all[digest]; other != "" && other != m[1] {
			return fmt.Errorf("%s, line %d: an earlier line gives this key another name", f.path, i+1)
		}
		all[digest] = m[1]
	}
	f.applied = content
	f.names.Store(&all)
	return nil
}
