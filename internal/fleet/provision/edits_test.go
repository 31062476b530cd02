// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestEdits_AreRefusedUntilTheFileHasThem(t *testing.T) {
	const file = "hosts: [a]\nvip: 192.0.2.9\nmodels:\n  m:\n    preset: llamacpp\n    command: llama-server -m /old\n"
	const ofModel = "    per_host:\n      a:\n"
	t.Setenv("HF_TOKEN", "a-secret")
	for _, test := range []struct{ name, from, to, lines string }{
		{"m-1/hanode.yaml", "    group:", "    weight: 2\n    group:", ofModel + "        instance:\n          weight: 2\n"},
		{
			"m-1/hanode.yaml", "/old", "/new",
			ofModel + `        command: [llama-server, -m, /new, --port, "{port}", --alias, "m"]` + "\n",
		},
		{"m-1/node.env", "", "THREADS=4\n", ofModel + "        env:\n          THREADS: \"4\"\n"},
		{"m-1/node.env", "", "HF_TOKEN='a-secret'\n", ofModel + "        env:\n          HF_TOKEN:\n            env: HF_TOKEN\n"},
		{"hanode.yaml", "join:", "nice: 5\njoin:", "per_host:\n  a:\n    node:\n      nice: 5\n"},
		{"hanode.yaml", "  protect:", "  allow_paths: [/x]\n  protect:", "gate:\n  allow_paths: [/x]\n"},
		{"keepalived.conf", "router_id 9", "router_id 51", "vip_router_id: 51\n"},
		{"keepalived.conf", "INTERFACE_FOR_192.0.2.9", "bond0", "per_host:\n  a:\n    vip_interface: bond0\n"},
	} {
		dir := memdir.New(t)
		apply(t, dir, file)
		name := "a/" + test.name
		put(t, dir, name, strings.Replace(get(dir, name), test.from, test.to, 1))

		_, err := NewPlan(Request{Dir: dir})
		if !errors.Is(err, ErrEdited) {
			t.Fatalf("%s with %q: %v", name, test.to, err)
		}
		expect(t, err.Error()+"\n", filepath.Join(dir, name), test.lines, "!a-secret")
		if _, err := NewPlan(Request{Dir: dir, HostsOnly: true}); err != nil {
			t.Errorf("an edit keeps an operator from draining a host: %v", err)
		}

		apply(t, dir, file+test.lines)
		if p := apply(t, dir, file); !strings.Contains(fmt.Sprint(p.Changes), test.name) {
			t.Errorf("without %q, %s stays: %v", test.lines, name, p.Changes)
		}
	}
}

func TestEdits_WithoutAKeyGetAdvice(t *testing.T) {
	for _, test := range []struct{ name, from, to, advice string }{
		{"client-keys", "default:", "ci: 0123456789abcdef\ndefault:", "ci: {file: PATH}"},
		{"hanode.yaml", "/var/lib/hanode", "/data", "mount a disk"},
		{"hanode.yaml", "  protect: true", "", "gate.protect: it was removed"},
		{"hanode.yaml", "join:", "{{{", "its content"},
		{"node.env", "", "HANODE_NICE=5\n", "put its key"},
	} {
		dir := memdir.New(t)
		apply(t, dir, twoModels)
		name := "w/" + test.name
		generated := get(dir, name)
		put(t, dir, name, strings.Replace(generated, test.from, test.to, 1))
		_, err := NewPlan(Request{Dir: dir})
		expect(t, fmt.Sprint(err), test.advice, "!0123456789abcdef")

		if err := os.Remove(filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
		apply(t, dir, twoModels)
		if get(dir, name) != generated {
			t.Errorf("%s was not generated again", name)
		}
	}
}

func TestEdits_ANewValueSettlesARemoval(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir, twoModels)
	put(t, dir, "w/hanode.yaml", strings.Replace(get(dir, "w/hanode.yaml"), "  protect: true", "", 1))
	apply(t, dir, twoModels+"gate: {protect: false}\n")
	expect(t, get(dir, "w/hanode.yaml"), "protect: false")
}

func TestEdits_CommentsAndLineEndsAreNone(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir, twoModels)
	for _, name := range []string{"a/hanode.yaml", "a/client-keys", "a/chat-gpu0/node.env"} {
		put(t, dir, name, strings.ReplaceAll("# mine\n"+get(dir, name), "\n", "\r\n"))
	}
	apply(t, dir, twoModels)
	expect(t, get(dir, "a/hanode.yaml"), "!# mine")
}

func TestVIPSettings_AreChecked(t *testing.T) {
	for lines, want := range map[string]string{
		"vip_router_id: 7":                                      "together with vip",
		"vip: 192.0.2.9\nvip_router_id: 256":                    "1 to 255",
		"vip: 192.0.2.9\nper_host: {a: {vip_interface: 'a }'}}": "network interface",
	} {
		expect(t, refusal(t, memdir.New(t), twoModels+lines), want)
	}
}
