// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestSpares(t *testing.T) {
	const head = "hosts: [10.0.0.1, 10.0.0.2, 10.0.0.3]\nwitness: 10.0.0.9\nmodels:\n"
	model := func(name, keys string) string {
		return "  " + name + ": {preset: vllm, command: /opt/vllm serve m, hosts: 10.0.0.1, " + keys + "}\n"
	}
	plan := func(text string) (*Plan, error) {
		dir := memdir.New(t)
		put(t, dir, FleetFile, head+text)
		return NewPlan(Request{Dir: dir})
	}
	p, err := plan(model("default", "gpus: [0], spares: {10.0.0.3: [0, 1+2]}") +
		model("b", "gpus: [1], spares: {10.0.0.3: [0]}, "+
			"per_host: {10.0.0.3: {command: /opt/vllm serve m --enable-sleep-mode, env: {VLLM_SERVER_DEV_MODE: '1'}}}"))
	if err != nil {
		t.Fatal(err)
	} else if text := strings.Join(p.Warnings, "\n"); strings.Contains(text, "GPU") ||
		strings.Contains(text, "cannot survive") {
		t.Error(text)
	}
	if drill := p.Drill(); drill.Fault != "start-spares" || drill.URL != "" {
		t.Errorf("the drill for one server and its spares is %+v", drill)
	}
	files := p.next.Hosts["10.0.0.3"].Files
	for name, want := range map[string]string{
		"default-spare0/hanode.yaml": `spare_gpus: ["0"]`,
		"default-spare1/hanode.yaml": `spare_gpus: ["1", "2"]`,
		"default-spare1/node.env":    "CUDA_VISIBLE_DEVICES=1,2\n",
		"b-spare0/hanode.yaml":       "standby: sleep",
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s lacks %q:\n%s", name, want, files[name])
		}
	}
	if strings.Contains(files["default-spare0/hanode.yaml"], "standby:") ||
		strings.Contains(files[ConfigFile], "instances:") {
		t.Error("a spare sleeps without the flags, or runs in its host's own node")
	}
	for text, want := range map[string]string{
		model("a",
			"spares: {10.0.0.4: [0]}"): "line 4: models.a.spares.10.0.0.4: it is not in the hosts",
		model("a", "spares: {10.0.0.9: [0]}"): "it is not in the hosts",
		model("a",
			"spares: {10.0.0.3: []}"): "list this host's spare GPUs",
		model("a",
			"spares: {10.0.0.3: [../x]}"): "is not a GPU's number or UUID",
		model("a", "spares: {10.0.0.3: [0, 0+1]}"): "GPU 0 is listed twice",
		model("a",
			"gpus: [0], spares: {10.0.0.1: [0]}"): "GPU 0 of 10.0.0.1 runs model a",
		model("a", "gpus: [GPU-01234567], spares: {10.0.0.1: [1]}"): "could be the same GPU",
		model("a", "spares: {10.0.0.1: [1]}"):                       "may use that GPU too",
		model("a",
			"names: a") + model("b", "names: b"): "both take most of GPU 0's memory",
		"  a: {preset: vllm, urls: 'http://10.0.0.7:8000', spares: {10.0.0.3: [0]}}\n":    "cannot be used with urls",
		"  a: {preset: vllm, target: 'http://127.0.0.1:8000', spares: {10.0.0.3: [0]}}\n": "command: it is missing",
	} {
		var got string
		if p, err := plan(text); err != nil {
			got = err.Error()
		} else {
			got = strings.Join(p.Warnings, "\n")
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
}

func TestCheck_ReachesEachServerWithItsGPUs(t *testing.T) {
	plan := func(keys string) (*Plan, error) {
		dir := memdir.New(t)
		put(
			t,
			dir,
			FleetFile,
			"hosts: [10.0.0.1]\nmodels:\n  chat:\n    preset: vllm\n    check: rocm-smi -d {gpu}\n"+keys,
		)
		return NewPlan(Request{Dir: dir})
	}
	p, err := plan("    command: /opt/vllm serve m\n    gpus: [0+1]\n    spares: {10.0.0.1: [2]}\n")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"chat-gpu0": `rocm-smi -d 0,1"]`, "chat-spare2": `rocm-smi -d 2"]`} {
		if text := p.next.Hosts["10.0.0.1"].Files[name+"/"+ConfigFile]; !strings.Contains(text, want) {
			t.Errorf("%s lacks %q:\n%s", name, want, text)
		}
	}
	if _, err := plan(""); err == nil || !strings.Contains(err.Error(), "models.chat.check: it is only for a server") {
		t.Errorf("without a command: %v", err)
	}
}
