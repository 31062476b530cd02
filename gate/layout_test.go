// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
)

// The gate stays small enough for a newcomer, and its headers stay in one table.
func TestLayout(t *testing.T) {
	const maxFiles, maxLines, maxFields = 30, 4500, 35
	files, lines := 0, 0
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		positions := token.NewFileSet()
		file, err := parser.ParseFile(positions, path, nil, 0)
		if err != nil {
			return err
		} else if filepath.Dir(path) == "." {
			files, lines = files+1, lines+positions.File(file.Pos()).LineCount()
		}
		for node := range ast.Preorder(file) {
			if s, ok := node.(*ast.StructType); ok && s.Fields.NumFields() > maxFields {
				t.Errorf("%s: the struct has %d fields", positions.Position(s.Pos()), s.Fields.NumFields())
			} else if text, ok := node.(*ast.BasicLit); ok && strings.HasPrefix(strings.ToLower(text.Value), `"x-ha-`) && file.Name.Name != "protocol" {
				t.Errorf("%s: %s belongs in package protocol", positions.Position(text.Pos()), text.Value)
			}
		}
		return nil
	})
	if err != nil || files > maxFiles || lines > maxLines {
		t.Errorf("package gate has %d files and %d lines: %v", files, lines, err)
	}
}
