// SPDX-License-Identifier: Apache-2.0

package repository

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/hastate/hastate"

// packageRows returns the row of each directory in the package table of ARCHITECTURE.md.
func packageRows(t *testing.T) map[string]int {
	t.Helper()
	page, err := os.ReadFile("ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(page), "| Directory | Subject |\n|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")

	rows := map[string]int{}
	for row, line := range strings.Split(table, "\n") {
		firstCell := strings.Split(line, "|")[1]
		for _, quoted := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(firstCell, -1) {
			if _, err := os.Stat(quoted[1]); err != nil {
				t.Errorf("the package table: %v", err)
			}
			rows[quoted[1]] = row
		}
	}
	return rows
}

// rowOf returns the row of dir, or of its nearest parent that has one.
func rowOf(t *testing.T, rows map[string]int, dir string) int {
	t.Helper()
	for parent := dir; ; parent = path.Dir(parent) {
		row, listed := rows[parent]
		if parent == "." && dir != "." {
			t.Fatalf("the package table of ARCHITECTURE.md has no row for %s", dir)
		}
		if listed {
			return row
		}
	}
}

// moduleImports returns the directories of this module that each Go file imports.
func moduleImports(t *testing.T) map[string][]string {
	t.Helper()
	imports := map[string][]string{}
	err := filepath.WalkDir(".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		notOurs := []string{".git", "bench", "bin", "dist", "node_modules", "testdata"}
		if entry.IsDir() && slices.Contains(notOurs, entry.Name()) {
			return fs.SkipDir
		}
		if filepath.Ext(file) != ".go" {
			return nil
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		for _, spec := range parsed.Imports {
			if dir, ours := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), module); ours {
				imports[filepath.ToSlash(file)] = append(imports[filepath.ToSlash(file)], path.Join(".", dir))
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return imports
}

func TestImportsPointDown(t *testing.T) {
	rows := packageRows(t)
	for file, dirs := range moduleImports(t) {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		for _, dir := range dirs {
			if rowOf(t, rows, dir) < rowOf(t, rows, path.Dir(file)) {
				t.Errorf("%s imports %s, which is above it in ARCHITECTURE.md", file, dir)
			}
		}
	}
}

// A user can copy an example's directory, with its tests, into a module of their own.
func TestExamplesImportNothingInternal(t *testing.T) {
	for file, dirs := range moduleImports(t) {
		for _, dir := range dirs {
			if strings.HasPrefix(file, "examples/") && slices.Contains(strings.Split(dir, "/"), "internal") {
				t.Errorf("%s imports %s, which other modules cannot import", file, dir)
			}
		}
	}
}
