// SPDX-License-Identifier: Apache-2.0

package wait

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The linter forbids time.Sleep without a stated reason. This test covers what it cannot see:
// sleeps in disguise, and load skips.
func TestNoTestSleepsOrSkipsUnderLoad(t *testing.T) {
	const root = "../../.."
	checked := 0
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != root && (d.Name() == "bin" || strings.HasPrefix(d.Name(), ".")) {
			return filepath.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		checked++
		for _, finding := range findings(t, path, string(source)) {
			t.Error(finding)
		}
		return nil
	})
	if err != nil || checked < 100 {
		t.Fatalf("checked %d files: %v", checked, err)
	}
}

func TestFindings(t *testing.T) {
	for body, want := range map[string]int{
		`<-time.After(d)`:                                     1,
		`for ; ; <-time.After(d) {}`:                          1,
		`timer := time.NewTimer(d); <-timer.C`:                1,
		`<-time.NewTimer(d).C`:                                1,
		`select { case <-time.After(d): }`:                    1,
		`select { case <-done: <-time.After(d); default: }`:   1,
		`t.Skipf("the machine was too busy: %s", why)`:        1,
		`t.Skipf("in %d tries: nothing shown", n)`:            1,
		`select { case <-done: case <-time.After(d): }`:       0,
		`tick := time.NewTicker(d); for !done() { <-tick.C }`: 0,
		`t.Skip("needs root")`:                                0,
	} {
		if got := findings(t, "a_test.go", "package a; func f() { "+body+" }"); len(got) != want {
			t.Errorf("%s: found %q, want %d findings", body, got, want)
		}
	}
}

var loadReason = regexp.MustCompile(
	`(?i)\b(busy|overloaded|under load|too slow|too late|in time|tries|attempts|nothing shown)\b`,
)

// findings lists the waits for nothing but a timer, and the skips that blame timing, in one source
// file.
func findings(t *testing.T, name, source string) (found []string) {
	t.Helper()
	set := token.NewFileSet()
	file, err := parser.ParseFile(set, name, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	report := func(n ast.Node, advice string) {
		found = append(found, fmt.Sprintf("%s: %s", set.Position(n.Pos()), advice))
	}
	timers := map[string]bool{}     // the channels of variables that hold a timer
	timeouts := map[ast.Stmt]bool{} // the cases of selects that also wait for something else
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				if strings.HasPrefix(types.ExprString(value), "time.NewTimer(") {
					timers[types.ExprString(n.Lhs[i])+".C"] = true
				}
			}
		case *ast.SelectStmt:
			for _, clause := range n.Body.List {
				timeouts[clause.(*ast.CommClause).Comm] = len(n.Body.List) > 1
			}
		case *ast.ExprStmt:
			from, receives := strings.CutPrefix(types.ExprString(n.X), "<-")
			if receives &&
				!timeouts[n] &&
				(timers[from] || strings.HasPrefix(from, "time.After(") || strings.HasPrefix(from, "time.NewTimer(")) {
				report(n, "this sleeps: use wait.Until, wait.Holds, or wait.Elapse in a synctest bubble")
			}
		case *ast.CallExpr:
			call, ok := n.Fun.(*ast.SelectorExpr)
			if ok && (call.Sel.Name == "Skip" || call.Sel.Name == "Skipf") &&
				loadReason.MatchString(source[n.Pos()-file.FileStart:n.End()-file.FileStart]) {
				report(n, "this skips on a busy machine: repeat the scenario, or make it independent of timing")
			}
		}
		return true
	})
	return found
}
