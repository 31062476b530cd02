// SPDX-License-Identifier: Apache-2.0

//go:build process

package mutant

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMutantsCompile(t *testing.T) {
	dir := root(t)
	s := listSources(t, dir)
	for _, m := range append(List(), simulationMutants...) {
		t.Run(m.Name, func(t *testing.T) {
			changed, err := m.apply(dir)
			if err != nil {
				t.Fatal(err)
			}
			if err := s.check(changed); err != nil {
				t.Error(err)
			}
		})
	}
}

// sources are the packages that mutants change, and what they import as it was compiled. To check
// types with that takes a moment for each mutant; to build each takes minutes.
type sources struct {
	// packages are by their folder, relative to root.
	packages map[string]listed
	imports  types.Importer
}

// listed is what go list says of a package.
type listed struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

func listSources(t *testing.T, root string) *sources {
	t.Helper()
	args := []string{
		"list", "-export", "-deps", "-tags", "chaos", "-json=ImportPath,Dir,Export,GoFiles", "./cmd/hanode",
	}
	out, err := goCommand(t.Context(), root, args...)
	if err != nil {
		t.Fatal(err)
	}
	s, exports := &sources{packages: map[string]listed{}}, map[string]string{}
	in := json.NewDecoder(strings.NewReader(out))
	for {
		var p listed
		err := in.Decode(&p)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		exports[p.ImportPath] = p.Export
		if dir, err := filepath.Rel(root, p.Dir); err == nil {
			s.packages[filepath.ToSlash(dir)] = p
		}
	}
	s.imports = importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(exports[path])
	})
	return s
}

// check reports why the packages of changed files, which are given with their texts, cannot be
// compiled.
func (s *sources) check(changed map[string]string) error {
	dirs := map[string]bool{}
	for file := range changed {
		dirs[filepath.ToSlash(filepath.Dir(file))] = true
	}
	var errs []error
	for dir := range dirs {
		p, ok := s.packages[dir]
		if !ok {
			errs = append(errs, fmt.Errorf("%s is no part of hanode", dir))
			continue
		}
		files, set := []*ast.File{}, token.NewFileSet()
		for _, name := range p.GoFiles {
			var text any // nil: as it is on disk
			if t, ok := changed[dir+"/"+name]; ok {
				text = t
			}
			f, err := parser.ParseFile(set, filepath.Join(p.Dir, name), text, parser.SkipObjectResolution)
			if err != nil {
				errs = append(errs, err)
				continue
			}
			files = append(files, f)
		}
		_, err := (&types.Config{Importer: s.imports}).Check(p.ImportPath, set, files, nil)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
