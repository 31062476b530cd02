// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/status/revision"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

const twoModels = `hosts: [a, b]
witness: w
models:
  chat:
    names: [gpt-*, qwen3, gpt-4*]
    preset: vllm
    command: vllm serve /m
    gpus: [0, 1, 2]
  embed: {preset: llamacpp, command: /opt/cuda/llama-server --metrics, gpus: [3]}
`

func put(t *testing.T, dir, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func get(dir, name string) string {
	data, _ := os.ReadFile(filepath.Join(dir, name))
	return string(data)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func run(t *testing.T, r Request) *Plan {
	t.Helper()
	p, err := NewPlan(r)
	if err == nil {
		err = p.Write()
	}
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func apply(t *testing.T, dir, text string) *Plan {
	t.Helper()
	put(t, dir, FleetFile, text)
	return run(t, Request{Dir: dir})
}

func expect(t *testing.T, text string, want ...string) {
	t.Helper()
	for _, part := range want {
		if part, absent := strings.CutPrefix(part, "!"); strings.Contains(text, part) == absent {
			t.Errorf("want %q to be there (%v) in:\n%s", part, !absent, text)
		}
	}
}

func ids(hosts []Host) (list string) {
	for _, h := range hosts {
		list += h.ID
	}
	return list
}

func TestPlan_DerivesNodesAndRoutes(t *testing.T) {
	dir := memdir.New(t)
	if p := apply(t, dir, twoModels); len(p.Warnings) > 0 || ids(p.Install) != "abw" {
		t.Errorf("warnings %q, install %v", p.Warnings, p.Install)
	}
	const routes = `
    - {model: qwen3, group: chat, warm: true, balance: spread}
    - {model: embed, group: embed, warm: true, balance: spread}
    - {model: "gpt-4*", group: chat, served_model: qwen3, warm: true, balance: spread}
    - {model: "gpt-*", group: chat, served_model: qwen3, warm: true, balance: spread}
`
	expect(t, get(dir, "a/hanode.yaml"), routes, "bootstrap_expect: 3", `":8443"`, "!instances", "!replica")
	expect(
		t,
		get(dir, "b/chat-gpu1/hanode.yaml"),
		routes,
		"node_id: b-chat-gpu1",
		"replica: true",
		"!bootstrap",
		"b:7003",
		`":8445"`,
		"127.0.0.1:7303",
		"/var/lib/hanode-servers/chat-gpu1",
	)
	expect(t, get(dir, "b/chat-gpu1/node.env"), "CUDA_VISIBLE_DEVICES=1\n")
}

func TestPlan_AChangeMovesNothingElse(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir, twoModels)
	before := get(dir, "a/chat-gpu2/hanode.yaml") + get(dir, "a/embed-gpu3/hanode.yaml") +
		get(dir, "a/chat-gpu2/a-chat-gpu2.pem")
	if p := apply(t, dir, twoModels); len(p.Changes)+len(p.Install) > 0 {
		t.Errorf("the same file changes %v", p.Changes)
	}
	p := apply(t, dir, strings.Replace(twoModels, "[0, 1, 2]", "[2, 0]\n    per_host: {b: {gpus: [0, 1, 2, 4]}}", 1))
	after := get(dir, "a/chat-gpu2/hanode.yaml") + get(dir, "a/embed-gpu3/hanode.yaml") +
		get(dir, "a/chat-gpu2/a-chat-gpu2.pem")
	if after != before || ids(p.Install) != "ba" {
		t.Errorf("install %v, and the other servers have:\n%s", p.Install, after)
	}
	expect(t, get(dir, "a/servers.yaml"), "chat-gpu2", "!chat-gpu1")
	expect(t, get(dir, targetsFile), "- targets:\n    - \"a:7101\"\n", `"a:7104"`, "!a:7103", `"b:7106"`, `"w:7101"`)
	expect(t, get(dir, "replaced/a-chat-gpu1.1/hanode.yaml"), "a-chat-gpu1")
	apply(t, dir, twoModels)
	expect(t, get(dir, "a/chat-gpu1/hanode.yaml"), "a:7006") // not the port of the member that may still be leaving

	p = apply(t, dir, strings.Replace(twoModels, "  chat:", "  talk:", 1))
	if ids(p.Install) != "awb" || !slices.Equal(p.DeadGroups, []string{"chat"}) {
		t.Errorf("a renamed model: install %v, dead groups %q", p.Install, p.DeadGroups)
	}
}

func TestPlan_WarnsAboutGPUs(t *testing.T) {
	for _, c := range []struct{ flags, gpus, want string }{
		{"--tensor_parallel_size=2", "[0, 1]", "needs 2 GPUs, but gets 1"},
		{"-tp 4", "[0+1]", "needs 4 GPUs, but gets 2"},
		{"-tp 2", "[0+1]", "!GPU"},
		{"-tp 2", "[2+3]", "model chat: it shares GPU 3 with model embed"},
		{"--gpu-memory-utilization 0.6", "[3]", "!GPU"},
	} {
		p := apply(t, memdir.New(t), strings.NewReplacer("/m", "/m "+c.flags, "[0, 1, 2]", c.gpus).Replace(twoModels))
		expect(t, strings.Join(p.Warnings, "\n"), c.want)
	}
}

func TestPlan_AtMostFiveVoters(t *testing.T) {
	dir := memdir.New(t)
	voters := func(hosts string) (p *Plan, list string) {
		p = apply(t, dir, "hosts: ["+hosts+"]\nwitness: w\nmodels: {default: {preset: ollama}}")
		for _, h := range p.Hosts {
			if !strings.Contains(get(dir, h.ID+"/hanode.yaml"), "replica: true") {
				list += h.ID
			}
		}
		return p, list
	}
	if _, got := voters("a,b,c,d,e,f,g,h,i,j,k"); got != "abcdw" {
		t.Errorf("voters %s", got)
	}
	expect(t, get(dir, "a/hanode.yaml"), "bootstrap_expect: 5")
	if p, got := voters("z,k,c,d,e"); got != "zkcdw" || ids(p.Promote) != "k" || len(p.Leaving) != 7 {
		t.Errorf("voters %s, promoted %v, leaving %v", got, p.Promote, p.Leaving)
	}
	expect(t, get(dir, "z/hanode.yaml")+get(dir, "k/hanode.yaml"), "!bootstrap_expect")
}

func TestPlan_ServersByURL(t *testing.T) {
	dir := memdir.New(t)
	put(t, dir, "key", "server-secret\n")
	const file = "hosts: [a, b, c]\nmodels: {m: {preset: vllm, api_key_file: key, urls: [%s]}}"
	apply(t, dir, fmt.Sprintf(file, "http://x:1/v1, http://c:1, https://y"))
	apply(t, dir, fmt.Sprintf(file, "https://y, http://z:1, http://c:1, http://x:1"))
	expect(t, get(dir, "a/m-x-1/hanode.yaml"), "target: http://x:1\n", "fence: gate", "!child")
	expect(
		t,
		get(dir, "b/m-y/hanode.yaml")+get(dir, "b/m-y/server-key")+get(dir, "c/servers.yaml"),
		"https://y:443",
		"server-secret",
		"m-c-1",
	)
}

func TestPlan_KeyRotation(t *testing.T) {
	dir := memdir.New(t)
	const file = "hosts: a\nmodels: {default: {preset: ollama}}\n"
	apply(t, dir, file)
	first := get(dir, ClientKeyFile)
	if err := os.Remove(filepath.Join(dir, ClientKeyFile)); err != nil { // the operator may move it away
		t.Fatal(err)
	}
	p := apply(t, dir, file+"keys: {default: [client-key, client-key-2], ci: 0123456789abcdef}")
	second := get(dir, "client-key-2")
	expect(t, get(dir, "a/client-keys"), "default: "+first, "default: "+second, "ci: 0123456789abcdef\n")
	expect(t, fmt.Sprint(p.Changes), "+ ci:(hidden)", "!0123456789abcdef", "!ha-")
	apply(t, dir, file+"keys: {default: client-key-2}")
	expect(t, get(dir, "a/client-keys"), "!"+first, second, "!ci")
}

func TestPlan_FlagsEditTheFile(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir,
		"# mine\n"+
			strings.NewReplacer("gpus: [3]", "hosts: [b]", "[0, 1, 2]", "[0]\n    per_host: {b: {gpus: [7]}}").Replace(
				twoModels,
			))
	p := run(t, Request{Dir: dir, Hosts: []string{"c"}, Replace: "b"})
	expect(t, get(dir, FleetFile), "# mine", "hosts: [a, c]")
	expect(t, get(dir, "c/servers.yaml"), "chat-gpu7", "embed-1")
	expect(t, strings.Join(p.Warnings, "\n"), "model embed runs only on c")
	if len(p.Leaving) != 1 ||
		!slices.Equal(p.Leaving[0].Nodes, []string{"b-chat-gpu7", "b-embed-1", "b"}) ||
		!exists(p.Leaving[0].Certificates[0]) {
		t.Errorf("leaving: %+v", p.Leaving)
	}
	if p = run(t, Request{Dir: dir}); len(p.Changes) > 0 {
		t.Errorf("the file that the flags wrote changes %v", p.Changes)
	}
}

func TestPlan_DeletedDirectoryIsWrittenAgain(t *testing.T) {
	dir := memdir.New(t)
	run(t, Request{Dir: dir, Hosts: []string{"a", "b", "c"}, Preset: "ollama"})
	for _, listed := range []string{"d", "a b d"} {
		if err := os.RemoveAll(filepath.Join(dir, "c")); err != nil {
			t.Fatal(err)
		}
		p := run(t, Request{Dir: dir, Hosts: strings.Fields(listed)})
		if ids(p.Hosts) != "abcd" || !exists(filepath.Join(dir, "c", ConfigFile)) {
			t.Errorf("with --hosts %s: %v", listed, p.Hosts)
		}
	}
}

func TestPlan_RenewsCertificates(t *testing.T) {
	dir := memdir.New(t)
	const file = "hosts: [a, b]\nmodels: {default: {preset: ollama}}\n"
	apply(t, dir, file)
	_, err := pki.Issue(dir, pki.Request{
		Name:     "a",
		Role:     auth.Node,
		ValidFor: time.Hour,
		Replace:  true,
		OutDir:   filepath.Join(dir, "a"),
	})
	_, gateErr := pki.Issue(dir, pki.Request{
		Name:     "gate",
		Role:     auth.Gate,
		ValidFor: time.Hour,
		Replace:  true,
		OutDir:   filepath.Join(dir, GateBundleDir),
	})
	p := apply(t, dir, file)
	cert, _ := pki.Read(p.Path(GateBundleDir, "gate.pem"))
	if gateErr != nil || time.Until(cert.Expires) < renewBefore {
		t.Errorf("the application's gate has %+v, %v", cert, gateErr)
	}
	if cert, readErr := pki.Read(p.Path("a", "a.pem")); cmp.Or(err, readErr) != nil ||
		time.Until(cert.Expires) < renewBefore ||
		ids(p.Install) != "a" {
		t.Errorf("%+v, install %v, %v, %v", cert, p.Install, err, readErr)
	}
	apply(t, dir, file+"vip: 192.0.2.9")
	if cert, _ := pki.Read(p.Path("b", "b.pem")); !slices.Contains(cert.Hosts, "192.0.2.9") {
		t.Errorf("with a new virtual address: %+v", cert)
	}
}

func TestPlan_Revisions(t *testing.T) {
	dir, older := memdir.New(t), memdir.New(t)
	revisionOf := func(p *Plan) revision.Revision {
		r, err := p.Revision()
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	first, stamp := revisionOf(apply(t, dir, twoModels)), get(dir, "w/"+revision.File)
	if err := os.CopyFS(older, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	if again := revisionOf(apply(t, dir, twoModels)); again.ID() != first.ID() || first.Number != 1 {
		t.Errorf("the same file has the revisions %s and %s", first.ID(), again.ID())
	}
	put(t, dir, FleetFile, strings.Replace(twoModels, "/m", "/new", 1))
	p, _ := NewPlan(Request{Dir: dir})
	planned := revisionOf(p)
	p = run(t, Request{Dir: dir})
	second := revisionOf(p)
	if second.ID() != planned.ID() || second.Number != 2 || !p.Knows(first) || get(dir, "w/"+revision.File) != stamp {
		t.Errorf("planned %s, wrote %s; the unchanged witness has %s",
			planned.ID(), second.ID(), get(dir, "w/"+revision.File))
	}
	diverged := apply(t, older, twoModels+"access_log: true\n")
	if diverged.Knows(planned) || p.Knows(revisionOf(diverged)) {
		t.Error("two changes to the same revision know each other")
	}
	diverged.Supersede(revision.Revision{Number: 7})
	if revisionOf(diverged).Number != 8 {
		t.Errorf("after revision 7 comes %d", revisionOf(diverged).Number)
	}
	put(t, dir, "w/ca.pem", get(dir, "w/ca.pem")+get(older, "w/w.pem"))
	if p = run(t, Request{Dir: dir}); ids(p.Install) != "w" || revisionOf(p).Number != 3 {
		t.Errorf("another CA file installs %v", p.Install)
	}
}

func TestPlan_KeepsStepsUntilTheyAreConfirmed(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir, twoModels)
	changed := strings.NewReplacer("[a, b]", "[a, c]", "  chat:", "  talk:").Replace(twoModels)
	order := ids(apply(t, dir, changed).Install)
	p := apply(t, dir, changed)
	e := p.Earlier
	if ids(p.LastOrder()) != order ||
		len(e.Leaving) != 1 ||
		len(e.Leaving[0].Nodes) != 5 ||
		!exists(e.Leaving[0].Certificates[4]) ||
		fmt.Sprint(e.DeadGroups) != "[chat]" {
		t.Fatalf("order %s, then %v and %+v", order, p.LastOrder(), e)
	}
	p = apply(t, dir, twoModels) // what is back must not be removed, but its old certificates are revoked
	if e := p.Earlier; len(e.Leaving[0].Nodes)+len(e.DeadGroups) > 0 ||
		!e.Leaving[0].Replaced ||
		len(p.AllSteps().Leaving) != 2 {
		t.Errorf("after the change was undone: %+v", e)
	}
	if err := p.Confirm(); err != nil {
		t.Fatal(err)
	}
	if all := apply(t, dir, twoModels).AllSteps(); len(all.Leaving)+len(all.DeadGroups) > 0 {
		t.Errorf("after Confirm: %+v", all)
	}
}

func TestPlan_FinishesAnInterruptedWrite(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir, twoModels)
	put(t, dir, FleetFile, strings.Replace(twoModels, "[a, b]", "[a, z]", 1)+"keys: {new: [client-key-new]}\n")
	p, _ := NewPlan(Request{Dir: dir})
	p.writes["a/hanode.yaml/fails"] = ""
	if p.Write() == nil {
		t.Fatal("the write was not interrupted")
	}
	if p = run(t, Request{Dir: dir}); !exists(p.Leaving[0].Certificates[0]) {
		t.Errorf("%s cannot be revoked", p.Leaving[0].Certificates[0])
	}
	expect(t, get(dir, "a/client-keys"), "new: "+get(dir, "client-key-new"))
	expect(t, get(dir, "z/client-keys"), "new: "+get(dir, "client-key-new"))
}

func TestCompare_OrdersAnInterruptedExchange(t *testing.T) {
	dir := memdir.New(t)
	filesOf := func(p *Plan) map[string]Files {
		all := map[string]Files{}
		for _, h := range p.Hosts {
			all[h.ID], _ = p.HostFiles(h)
		}
		return all
	}
	installed := filesOf(apply(t, dir, twoModels))
	p := apply(t, dir,
		strings.NewReplacer("  chat:", "  talk:", "gpus: [3]", "gpus: [3], env: {TOKEN: secret}").Replace(twoModels))
	wanted := filesOf(p)
	for _, want := range []string{"awb", "wb", "b"} {
		var hosts []Host
		differences := map[string]Difference{}
		for _, h := range p.Hosts {
			differences[h.ID] = Compare(h, installed[h.ID], wanted[h.ID])
			if len(differences[h.ID].Changes) > 0 {
				hosts = append(hosts, h)
			}
		}
		Order(hosts, differences, installed)
		if ids(hosts) != want {
			t.Fatalf("order %s, want %s", ids(hosts), want)
		}
		expect(t, fmt.Sprint(differences["b"]), "b-chat-gpu2 b-embed-gpu3]", "+ TOKEN=(hidden)", "!secret", "!PRIVATE")
		installed[want[:1]] = wanted[want[:1]]
	}
}

func TestPlan_ErrorsNameTheLine(t *testing.T) {
	for _, c := range []struct{ from, to, want string }{
		{"witness: w", "witnes: w", `line 2: top level: key "witnes"`},
		{"witness: w", "witness:\n  - w\n  - A", "line 4: witness: host a is listed twice"},
		{"hosts:", "```yaml\nhosts:", "line 1: remove the lines with ```"},
		{"witness: w", "version: 2", "line 2: version: this hactl reads version 1"},
		{"witness: w", "profile: slow", "line 2: profile: unknown"},
		{"witness: w", "keys: {app: short}", "line 2: keys.app: use a key"},
		{"witness: w", "backup_to: here", "line 2: backup_to:"},
		{"  chat:", "  org/chat:", "line 4: models.org/chat: use letters"},
		{"qwen3", "embed", `line 9: models.embed.names: "embed" is already`},
		{"preset: vllm", "preset: vlm", "line 6: models.chat.preset:"},
		{"serve /m", "serve $MODEL", "line 7: models.chat.command: no shell"},
		{"serve /m", `serve "$MODEL"`, "line 7: models.chat.command: no shell"},
		{"serve /m", "serve '/m", "line 7: models.chat.command: a quote"},
		{"serve /m", "serve /m --port 8000", "line 7: models.chat.command: on a, chat-gpu0 already has the port 8000"},
		{"gpus: [0, 1, 2]", "stall: {decode: 1h}", "line 8: models.chat.stall: stall-decode 1h0m0s must be at most"},
		{"serve /m", "serve /{version}", "line 7: models.chat.command: {name}"},
		{"vllm serve /m", "ssh gpu vllm serve /m", "line 7: models.chat.command: ssh"},
		{"vllm serve /m", "docker run -p 8000:8000 i", "remove -p"},
		{"vllm serve /m", "docker run --gpus device=1 i", "remove the command's own choice"},
		{"vllm serve /m", "podman run --device nvidia.com/gpu=1 i", "remove the command's own choice"},
		{"vllm serve /m", "docker run --name x i", "remove --name"},
		{"vllm serve /m", "docker run i --host 127.0.0.1", "cannot be reached"},
		{"[0, 1, 2]", "4", "line 8: models.chat.gpus: expected a list"},
		{"[0, 1, 2]", "[0-3]", "line 8: models.chat.gpus:"},
		{"[0, 1, 2]", "[0+1, 1]", "GPU 1 is listed twice"},
		{"[0, 1, 2]", "[0]\n    hosts: [c]", "line 9: models.chat.hosts: c is not"},
		{"[0, 1, 2]", "[0]\n    per_host:\n      w: {replicas: 2}", "line 10: models.chat.per_host.w:"},
		{"[0, 1, 2]", "[0]\n    env:\n      A B: c", "line 10: models.chat.env.A B:"},
		{"gpus: [0, 1, 2]", "replicas: 0", "line 8: models.chat.replicas:"},
		{"gpus: [0, 1, 2]", "replicas: 98", "more than 98 servers"},
	} {
		dir := memdir.New(t)
		put(t, dir, FleetFile, strings.Replace(twoModels, c.from, c.to, 1))
		_, err := NewPlan(Request{Dir: dir})
		expect(t, fmt.Sprint(err), FleetFile+": line ", c.want)
	}
}

func TestLoopbackHosts_GetDifferentServerPorts(t *testing.T) {
	const file = "hosts: [127.0.0.11, 127.0.0.12]\nwitness: 127.0.0.13\nmodels:\n" +
		"  a: {preset: llamacpp, command: /bin/llama-server}\n"
	dir := memdir.New(t)
	apply(t, dir, file)
	apply(t, dir, file+"  b: {preset: llamacpp, command: /bin/llama-server}\n")
	for server, port := range map[string]string{
		"127.0.0.11/a-1": "7302",
		"127.0.0.12/a-1": "7303",
		"127.0.0.11/b-1": "7304",
		"127.0.0.12/b-1": "7305",
	} {
		expect(t, get(dir, server+"/hanode.yaml"), "http://127.0.0.1:"+port)
	}
}

func TestLoopbackHosts_KeepTheUsualPortsForExistingServers(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir,
		"hosts: [127.0.0.11, 127.0.0.12]\nwitness: 127.0.0.13\nmodels:\n"+
			"  a: {preset: vllm, urls: ['http://127.0.0.11:8000', 'http://127.0.0.12:8000']}\n")
	expect(t, get(dir, "127.0.0.12/a-127-0-0-12-8000/hanode.yaml"), "127.0.0.12:7102")
}
