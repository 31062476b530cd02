// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"
	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/status/revision"
)

func TestCompat_FleetKeys(t *testing.T) { Check(t, "fleet-keys", Fields[provision.File]("yaml", "")) }

// nodeIdentity selects what a running node and its clients depend on. A later release may add
// settings, and may change the flags that it adds to a server's command.
const nodeIdentity = `{node_id,data_dir,listen,http_listen,join,replica,bootstrap_expect,tls,backup,` +
	`"gate":gate.{listen,api_keys_file,allow_paths,"routes":routes.#.{model,group,served_model,balance,store_responses}},` +
	`"instances":instances.#.{kind,group,target,model},"program":child.command.0}`

// essentials returns by path what a run of init must keep of the files in a directory.
func essentials(t *testing.T, dir string) map[string]string {
	t.Helper()
	kept := map[string]string{}
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		switch name := filepath.Base(path); {
		case err != nil || entry.IsDir():
		case name == provision.ConfigFile:
			var config map[string]any
			must(t, yaml.Unmarshal([]byte(readFile(t, dir, path)), &config))
			text, err := json.Marshal(config)
			must(t, err)
			kept[path] = gjson.GetBytes(text, nodeIdentity).Raw
		case strings.Contains(name, "-key"), name == provision.IdentityFile, name == "gate.yaml":
			kept[path] = readFile(t, dir, path)
		}
		return err
	}))
	return kept
}

func TestFixture_FleetDirectory(t *testing.T) {
	for _, release := range releasesSince("v0.4.0") {
		t.Run(release, func(t *testing.T) { testFleetDirectory(t, release) })
	}
}

func testFleetDirectory(t *testing.T, release string) {
	t.Helper()
	// Before 0.8.0, the server of the model default ran in the host's own node.
	defaultMoves := !slices.Contains(releasesSince("v0.8.0"), release)
	defaultFile := "10.0.0.1/default-1/hanode.yaml"
	defaultTarget := `"target":"http://127.0.0.1:7302"`
	if defaultMoves {
		defaultFile = "10.0.0.1/hanode.yaml"
		defaultTarget = `"target":"http://127.0.0.1:8080"`
	}
	for name, want := range map[string]struct{ file, node, added string }{
		"init": {defaultFile, defaultTarget, "10.0.0.4/default-1/hanode.yaml"},
		"fleet": {
			"10.0.0.1/chat-gpu1/hanode.yaml", `"target":"http://127.0.0.1:7303"`, "10.0.0.4/chat-gpu2/hanode.yaml",
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(unpack(t, release, name), "prod")
			before := essentials(t, dir)
			if !strings.Contains(before[want.file], want.node) || before["app-gate/gate.yaml"] == "" {
				t.Fatalf("the fixture has %q", before)
			}
			_, err := pki.Init(dir, 2*365*24*time.Hour)
			must(t, err)
			for _, hosts := range [][]string{nil, {"10.0.0.4"}} {
				plan, err := provision.NewPlan(provision.Request{Dir: dir, Hosts: hosts})
				must(t, err)
				must(t, plan.Write())
				warnings := strings.Join(plan.Warnings, "\n")
				if strings.Contains(warnings, "by hand") ||
					len(plan.Leaving)+len(plan.DeadGroups) > 0 ||
					len(plan.Added) != len(hosts) {
					t.Errorf("added %v, leaving %v, removed models %v, warnings: %s",
						plan.Added, plan.Leaving, plan.DeadGroups, warnings)
				}
				after := essentials(t, dir)
				for path, released := range before {
					if path == "app-gate/gate.yaml" && hosts != nil {
						released = strings.Replace(released, `"10.0.0.3:7001"`, `"10.0.0.3:7001", "10.0.0.4:7001"`, 1)
					}
					node, server, has := strings.Cut(released, `,"instances":`)
					if has && name == "init" && defaultMoves {
						released = node + "}"
						moved := after[filepath.Dir(path)+"/default-1/hanode.yaml"]
						if !strings.HasSuffix(moved, server) {
							t.Errorf("%s had the server %s, which is now %s", path, server, moved)
						}
					}
					if after[path] != released {
						t.Errorf("%s:\n got %s\nwant %s", path, after[path], released)
					}
				}
			}
			after := essentials(t, dir)
			if after[want.added] == "" || after["10.0.0.4/client-keys"] != before["10.0.0.1/client-keys"] {
				t.Errorf("the added host has the node %q and the keys %q",
					after[want.added], after["10.0.0.4/client-keys"])
			}
		})
	}
}

// Release 0.7.0 kept edits, and ran the server of the model default in the host's own node.
func TestFixture_EditedDefaultModel(t *testing.T) {
	dir := filepath.Join(unpack(t, "v0.7.0", "init"), "prod")
	_, err := pki.Init(dir, 2*365*24*time.Hour)
	must(t, err)
	write := func(name, text string) { must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)) }
	const config = "10.0.0.1/hanode.yaml"
	edits := strings.NewReplacer("model.gguf", "new.gguf", "    target:", "    weight: 2\n    target:")
	write(config, edits.Replace(readFile(t, dir, config)))
	write("10.0.0.1/node.env", "THREADS=4\n")

	_, err = provision.NewPlan(provision.Request{Dir: dir})
	_, lines, found := strings.Cut(fmt.Sprint(err), "\nmodels:\n  default:\n")
	if !found {
		t.Fatalf("want the lines for fleet.yaml, got: %v", err)
	}
	write(provision.FleetFile, readFile(t, dir, provision.FleetFile)+lines)
	plan, err := provision.NewPlan(provision.Request{Dir: dir})
	must(t, err)
	must(t, plan.Write())
	moved := readFile(t, dir, "10.0.0.1/default-1/hanode.yaml") + readFile(t, dir, "10.0.0.1/default-1/node.env")
	for _, want := range []string{"new.gguf", "weight: 2", "THREADS=4"} {
		if !strings.Contains(moved, want) {
			t.Errorf("the server lacks %q:\n%s", want, moved)
		}
	}
}

func TestFixture_Revisions(t *testing.T) {
	dir := filepath.Join(unpack(t, "revisions", "fleet"), "prod")
	stored := revision.Parse([]byte(readFile(t, dir, "10.0.0.3/revision.json")))
	if stored.ID() != "2-c842f7d6f142" || stored.Own() != "9ca3f4c0e675" {
		t.Fatalf("the revision is %s: %+v", stored.ID(), stored)
	}
	before := essentials(t, dir)
	_, err := pki.Init(dir, 2*365*24*time.Hour)
	must(t, err)
	plan, err := provision.NewPlan(provision.Request{Dir: dir})
	must(t, err)
	must(t, plan.Write())
	// The new certificates are a change.
	if next, err := plan.Revision(); err != nil || next.Number != 3 || !plan.Knows(stored) {
		t.Errorf("the next revision is %+v, descends from the stored one: %v, error: %v", next, plan.Knows(stored), err)
	}
	if removed := plan.AllSteps().DeadGroups; !slices.Equal(removed, []string{"embed"}) {
		t.Errorf("the models that are still to be removed are %q", removed)
	}
	if after := essentials(t, dir); !maps.Equal(after, before) {
		t.Errorf("got %q\nwant %q", after, before)
	}
	if !strings.Contains(readFile(t, dir, "10.0.0.3/chat-spare0/hanode.yaml"), `spare_gpus: ["0"]`) {
		t.Error("the spare has become an ordinary server")
	}
}
