// SPDX-License-Identifier: Apache-2.0

package repository

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/status/problem"
)

const problemCodesHeading = "\n## Problem codes\n"

var (
	firstCell = regexp.MustCompile(`(?m)^\|[^|]*`)
	codeSpan  = regexp.MustCompile("`([^`]+)`")
)

// TestTroubleshootingQuotesRealMessages looks for each quote in the first column of the page's
// tables among the product's strings.
func TestTroubleshootingQuotesRealMessages(t *testing.T) {
	messages := productStrings(t)
	_, tables, _ := strings.Cut(prose(t, "docs/troubleshooting.md"), "\n## ")
	tables, _, _ = strings.Cut(tables, problemCodesHeading)
	quotes := codeSpan.FindAllStringSubmatch(strings.Join(firstCell.FindAllString(tables, -1), "\n"), -1)
	if len(quotes) == 0 {
		t.Fatal("the page quotes no message")
	}
	for _, quote := range quotes {
		pattern := regexp.MustCompile(strings.ReplaceAll(regexp.QuoteMeta(quote[1]), " … ", ".+"))
		if !slices.ContainsFunc(messages, pattern.MatchString) {
			t.Errorf("no message has %q", quote[1])
		}
	}
}

func TestTroubleshootingHasEachProblemCode(t *testing.T) {
	_, tables, _ := strings.Cut(prose(t, "docs/troubleshooting.md"), problemCodesHeading)
	var documented []problem.Code
	for _, cell := range codeSpan.FindAllStringSubmatch(strings.Join(firstCell.FindAllString(tables, -1), "\n"), -1) {
		documented = append(documented, problem.Code(cell[1]))
	}
	for _, code := range problem.Codes() {
		if !slices.Contains(documented, code) {
			t.Errorf("the page has no entry for %s", code)
		}
	}
	for _, code := range documented {
		if !slices.Contains(problem.Codes(), code) {
			t.Errorf("the page has an entry for %s, which is not a code", code)
		}
	}
}

// productStrings returns the string expressions of the code that users run.
func productStrings(t *testing.T) (all []string) {
	t.Helper()
	for _, file := range productFiles(t) {
		for node := range ast.Preorder(file) {
			if text := stringOf(node); strings.Trim(text, "…") != "" {
				all = append(all, text)
			}
		}
	}
	return all
}

// productFiles returns the code that users run, by path.
func productFiles(t *testing.T) map[string]*ast.File {
	t.Helper()
	notProduct := []string{
		".git", "bench", "bin", "dist", "examples", "gatetest", "node_modules", "proto", "testcluster", "testdata",
		"testutil",
	}
	all := map[string]*ast.File{}
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains(notProduct, entry.Name()):
			return filepath.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		all[path], err = parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// stringOf joins the literals of a concatenation. Anything else becomes an ellipsis.
func stringOf(node ast.Node) string {
	switch node := node.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(node.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		if node.Op == token.ADD {
			return stringOf(node.X) + stringOf(node.Y)
		}
	}
	return "…"
}
