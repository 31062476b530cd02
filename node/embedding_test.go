// SPDX-License-Identifier: Apache-2.0

package node

import (
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/hastate/hastate"

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// Each field of Config is for tests only, or is set by the embedder and needs no internal type.
func TestEmbedding_EveryField(t *testing.T) {
	testOnly := []string{"Config.Clock", "Config.Faults"}
	// Only hastate's own instances set this field. An embedder's leave it empty.
	const ownOnly = "Config.Instances.Open.Watch.Code"
	// An internal type that has an alias in this package can be named.
	aliased := []reflect.Type{
		reflect.TypeFor[LogStoreKind](), reflect.TypeFor[LeaseChange](), reflect.TypeFor[Instant](),
	}
	embedder, seen := string(readFile(t, "testdata/embedder/main.go")), map[reflect.Type]bool{}
	var check func(path string, typ reflect.Type)
	check = func(path string, typ reflect.Type) {
		pkg := typ.PkgPath()
		isExempt := slices.Contains(testOnly, path) || path == ownOnly
		if isExempt || seen[typ] || pkg != "" && !strings.HasPrefix(pkg, module) {
			return
		}
		seen[typ] = true
		if strings.Contains(pkg, "/internal/") && !slices.Contains(aliased, typ) {
			t.Errorf("%s needs the internal type %s", path, typ)
		}
		switch typ.Kind() {
		case reflect.Map:
			check(path, typ.Key())
			fallthrough
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Chan:
			check(path, typ.Elem())
		case reflect.Func:
			for _, arg := range slices.Concat(slices.Collect(typ.Ins()), slices.Collect(typ.Outs())) {
				check(path, arg)
			}
		case reflect.Interface:
			for m := range typ.Methods() {
				check(path+"."+m.Name, m.Type)
			}
		case reflect.Struct:
			for f := range typ.Fields() {
				if name := path + "." + f.Name; f.IsExported() {
					if pkg == module+"/node" &&
						!slices.Contains(testOnly, name) &&
						!regexp.MustCompile(`\b`+f.Name+`: `).MatchString(embedder) {
						t.Errorf("testdata/embedder does not set %s", name)
					}
					check(name, f.Type)
				}
			}
		}
	}
	check("Config", reflect.TypeFor[Config]())
}

// The comment of each importable package of the product says whether programs should use it.
func TestPublicPackages_StateTheirSupport(t *testing.T) {
	out, err := exec.CommandContext(
		t.Context(),
		"go",
		"list",
		"-find",
		"-f",
		`{{if and (ne .Name "main") .GoFiles}}{{.Dir}}{{end}}`,
		"../...",
	).Output()
	if err != nil {
		t.Fatal(err)
	}
	root, _ := filepath.Abs("..")
	notProduct := regexp.MustCompile(`^/(examples|testcluster|bench)\b|/internal\b`)
	says := regexp.MustCompile(`(?m)^//.*(supported[ /\n]+API|compatibility[ /\n]+only).*\n(//.*\n)*package `)
	for dir := range strings.Lines(string(out)) {
		dir = strings.TrimSpace(dir)
		if notProduct.MatchString(strings.TrimPrefix(dir, root)) {
			continue
		}
		files, _ := filepath.Glob(filepath.Join(dir, "*.go"))
		if !slices.ContainsFunc(files, func(file string) bool { return says.Match(readFile(t, file)) }) {
			t.Errorf(`%s: the package comment says neither "supported API" nor "compatibility only"`, dir)
		}
	}
}
