// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/pki"
)

func TestFixture_InitDirectory(t *testing.T) {
	dir := filepath.Join(unpack(t, "v0.3.0", "init"), "prod")
	before := readFile(t, dir, "10.0.0.1", provision.ConfigFile)
	_, err := pki.Init(dir, 2*365*24*time.Hour)
	must(t, err)
	plan, err := provision.NewPlan(provision.Request{Dir: dir, Hosts: []string{"10.0.0.4"}})
	must(t, err)
	must(t, plan.Write())
	if warnings := strings.Join(plan.Warnings, "\n"); strings.Contains(warnings, "by hand") || len(plan.Leaving) > 0 {
		t.Errorf("leaving %v, warnings: %s", plan.Leaving, warnings)
	}
	if len(plan.Hosts) != 4 || plan.URL() != "https://10.0.0.100:8443" {
		t.Errorf("hosts %v, URL %s", plan.Hosts, plan.URL())
	}
	// Only its server leaves an existing host's own node.
	after := readFile(t, dir, "10.0.0.1", provision.ConfigFile)
	if node, _, _ := strings.Cut(before, "\n# The model server."); !strings.HasPrefix(after, node) {
		t.Errorf("the configuration of an existing host changed to:\n%s", after)
	}
	added := readFile(t, dir, "10.0.0.4", provision.ConfigFile) + readFile(t, dir, "10.0.0.4/default-1/hanode.yaml")
	for _, want := range []string{"kind: llamacpp", "/srv/model.gguf", "to: /mnt/backups/prod", "10.0.0.3:7001"} {
		if !strings.Contains(added, want) {
			t.Errorf("the added host lacks %q:\n%s", want, added)
		}
	}
	got, want := readFile(t, dir, "10.0.0.4", "client-keys"), readFile(t, dir, "10.0.0.1", "client-keys")
	if got != want {
		t.Errorf("the added host has the keys %q, want %q", got, want)
	}
}

// The page of release 0.3.0 told operators to edit the hosts' files.
func TestFixture_EditedInitDirectory(t *testing.T) {
	dir := filepath.Join(unpack(t, "v0.3.0", "init"), "prod")
	edit := func(name, from, to, more string) {
		data, _ := os.ReadFile(filepath.Join(dir, name)) // node.env is new
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(strings.Replace(string(data), from, to, 1)+more), 0o600))
	}
	apply := func(hosts ...string) *provision.Plan {
		plan, err := provision.NewPlan(provision.Request{Dir: dir, Hosts: hosts})
		must(t, err)
		must(t, plan.Write())
		return plan
	}
	for _, host := range []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"} {
		edit(host+"/hanode.yaml", "model.gguf", "new.gguf", "profile: wan\n")
		edit(host+"/client-keys", "", "", "ci: 0123456789abcdef\n")
	}
	edit("10.0.0.1/node.env", "", "", "HF_TOKEN=x\nONLY=1\n")
	edit("10.0.0.2/node.env", "", "", "HF_TOKEN=x\n")
	edit("10.0.0.2/hanode.yaml", "/hanode\n", "/hanode\nnice: 5\n", "")
	before := readFile(t, dir, "10.0.0.2", provision.ConfigFile)
	_, err := pki.Init(dir, 2*365*24*time.Hour)
	must(t, err)
	apply("10.0.0.4")
	if kept := readFile(t, dir, "replaced/10.0.0.2-hanode.yaml.1"); kept != before {
		t.Errorf("the earlier file is kept as:\n%s", kept)
	}
	edit(
		provision.FleetFile,
		"models:\n",
		"models:\n  embed: {preset: llamacpp, command: llama-server --embedding}\n",
		"",
	)
	apply()
	for name, wanted := range map[string][]string{
		"10.0.0.4/default-1/hanode.yaml": {"new.gguf", "profile: wan"},
		"10.0.0.4/default-1/node.env":    {"HF_TOKEN=x"},
		"10.0.0.4/client-keys":           {"ci: 0123"},
		"10.0.0.1/default-1/node.env":    {"ONLY=1"},
		"10.0.0.2/default-1/hanode.yaml": {"new.gguf, --metrics"},
		"10.0.0.2/hanode.yaml":           {"node_id: 10.0.0.2\n", "data_dir: /var/lib/hanode\n", "nice: 5", "group: embed"},
	} {
		for _, want := range wanted {
			if text := readFile(t, dir, name); !strings.Contains(text, want) {
				t.Errorf("%s lacks %q:\n%s", name, want, text)
			}
		}
	}
}
