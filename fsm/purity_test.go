// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// shellFiles store and serve the state, and may use clocks, goroutines and I/O. Every other file
// must be a function of the log, so a new file is checked unless it is added here.
var shellFiles = []string{
	"ahead.go", "backup.go", "changed.go", "erase.go", "expiry.go", "feed.go", "file.go", "fileview.go", "flush.go", "hash.go",
	"index.go", "inspect.go", "journal.go", "journal_sweep.go", "journal_write.go", "known.go", "list.go", "machine.go",
	"order.go", "overlay.go", "pages.go", "quick.go", "raft.go", "read.go", "restore.go", "scrub.go", "seal.go",
	"settings_read.go", "levels.go", "shard.go", "shrink.go", "snapshot.go", "streamcheck.go", "unconfirmed.go", "upgrade.go", "writable.go",
}

// pureFiles are the source files of this package and of the log codec, except shellFiles.
func pureFiles(t *testing.T) []string {
	t.Helper()
	var files []string
	for _, pattern := range []string{"*.go", "../internal/wire/*.go"} {
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("no file matches %s: %v", pattern, err)
		}
		files = append(files, found...)
	}
	for _, name := range shellFiles {
		if !slices.Contains(files, name) {
			t.Errorf("%s does not exist: remove it from shellFiles", name)
		}
	}
	return slices.DeleteFunc(files, func(name string) bool {
		return strings.HasSuffix(name, "_test.go") || slices.Contains(shellFiles, name)
	})
}

func TestPureFilesAreDeterministic(t *testing.T) {
	allowed := map[string]bool{
		"bytes": true, "encoding/binary": true, "errors": true, "fmt": true, "math": true, "slices": true, "strings": true,
		"unicode": true, "unicode/utf8": true, "github.com/hastate/hastate": true,
		"github.com/hastate/hastate/proto/hastate/v1":   true,
		"github.com/hastate/hastate/internal/feature":   true,
		"github.com/hastate/hastate/internal/wire":      true,
		"google.golang.org/protobuf/proto":              true,
		"google.golang.org/protobuf/encoding/protowire": true,
	}
	for _, name := range pureFiles(t) {
		f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, imp := range f.Imports {
			path, err := strconv.Unquote(imp.Path.Value)
			if err != nil || !allowed[path] {
				t.Errorf("%s imports %s", name, imp.Path.Value)
			}
		}
		ast.Inspect(f, func(n ast.Node) bool {
			if g, isGo := n.(*ast.GoStmt); isGo {
				t.Errorf("%s starts a goroutine at %d", name, g.Pos())
			}
			return true
		})
	}
}
