// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
)

// The table in package protocol has every X-HA header, with its release.
func TestHeaderNames_AreOnlyInPackageProtocol(t *testing.T) {
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		positions := token.NewFileSet()
		file, err := parser.ParseFile(positions, path, nil, 0)
		if err != nil {
			return err
		}
		// Tests spell the names out, so that they notice a change.
		if file.Name.Name == "protocol" || file.Name.Name == "gatetest" {
			return nil
		}
		for node := range ast.Preorder(file) {
			text, ok := node.(*ast.BasicLit)
			if ok && strings.HasPrefix(strings.ToLower(text.Value), `"x-ha-`) {
				t.Errorf("%s: %s belongs in package protocol", positions.Position(text.Pos()), text.Value)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
