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

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/instance"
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
	// The node sets these fields, or only hastate's own adapters and tests do.
	ownOnly := []string{
		"Config.Instances.Attach.Server", "Config.Instances.Attach.Work",
		"Config.Instances.Open.Watch.Code", "Config.Instances.Open.Watch.Suspicion",
	}
	// An internal type can be named if a public package has an alias for it.
	aliased := []reflect.Type{
		reflect.TypeFor[LogStoreKind](), reflect.TypeFor[LeaseChange](), reflect.TypeFor[Instant](),
		reflect.TypeFor[gate.Settings](), reflect.TypeFor[gate.Route](), reflect.TypeFor[gate.GroupPaths](),
		reflect.TypeFor[gate.Balance](), reflect.TypeFor[gate.Fallback](), reflect.TypeFor[gate.ClientLimits](),
		reflect.TypeFor[gate.ResponseLimits](), reflect.TypeFor[gate.Warming](), reflect.TypeFor[gate.Limits](),
		reflect.TypeFor[gate.APIKeys](),
		reflect.TypeFor[instance.Config](), reflect.TypeFor[instance.Fence](), reflect.TypeFor[instance.Standby](),
		reflect.TypeFor[instance.Hooks](), reflect.TypeFor[instance.Stall](), reflect.TypeFor[instance.Canary](),
		reflect.TypeFor[instance.Instance](), reflect.TypeFor[instance.Info](), reflect.TypeFor[instance.Status](),
		reflect.TypeFor[instance.Promotion](), reflect.TypeFor[instance.Demotion](),
	}
	embedder, seen := string(readFile(t, "testdata/embedder/main.go")), map[reflect.Type]bool{}
	var check func(path string, typ reflect.Type)
	check = func(path string, typ reflect.Type) {
		pkg := typ.PkgPath()
		isExempt := slices.Contains(testOnly, path) || slices.Contains(ownOnly, path)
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
	says := regexp.MustCompile(`(?m)^//.*supported[ /\n]+API.*\n(//.*\n)*package `)
	for dir := range strings.Lines(string(out)) {
		dir = strings.TrimSpace(dir)
		if notProduct.MatchString(strings.TrimPrefix(dir, root)) {
			continue
		}
		files, _ := filepath.Glob(filepath.Join(dir, "*.go"))
		if !slices.ContainsFunc(files, func(file string) bool { return says.Match(readFile(t, file)) }) {
			t.Errorf(`%s: the package comment does not say whether it is a "supported API"`, dir)
		}
	}
}
