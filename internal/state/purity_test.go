// SPDX-License-Identifier: Apache-2.0

package state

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

// sourceFiles are those of this package and of the packages of ours whose code it runs.
func sourceFiles(t *testing.T) (files []string) {
	t.Helper()
	for _, pattern := range []string{"*.go", "feature/*.go", "cause/*.go"} {
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("no file matches %s: %v", pattern, err)
		}
		files = append(files, found...)
	}
	return slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") })
}

// With only these imports, and without go and select statements, there is no clock, randomness,
// scheduling or I/O.
func TestPackageIsDeterministic(t *testing.T) {
	allowed := map[string]bool{
		"bytes":                      true,
		"encoding/binary":            true,
		"errors":                     true,
		"fmt":                        true,
		"math":                       true,
		"slices":                     true,
		"strings":                    true,
		"unicode":                    true,
		"unicode/utf8":               true,
		"github.com/hastate/hastate": true,
		"github.com/hastate/hastate/proto/hastate/v1":       true,
		"github.com/hastate/hastate/internal/state/feature": true,
		"github.com/hastate/hastate/internal/state/cause":   true,
		"google.golang.org/protobuf/reflect/protoreflect":   true,
		"google.golang.org/protobuf/proto":                  true,
		"google.golang.org/protobuf/encoding/protowire":     true,
	}
	for _, name := range sourceFiles(t) {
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
			switch n.(type) {
			case *ast.GoStmt, *ast.SelectStmt:
				t.Errorf("%s has a go or select statement at byte %d", name, n.Pos())
			}
			return true
		})
	}
}
