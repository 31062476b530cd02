// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

const (
	acrossHead = "hosts: [10.0.0.1, 10.0.0.2, 10.0.0.3, 10.0.0.4]\nwitness: 10.0.0.9\nmodels:\n"
	twoSets    = "across: [[10.0.0.1, 10.0.0.2], [10.0.0.3, 10.0.0.4]]"
	vllmRanks  = "preset: vllm, command: /opt/vllm serve m -tp 4, "
)

func planAcross(t *testing.T, keys string) (*Plan, error) {
	t.Helper()
	dir := memdir.New(t)
	put(t, dir, FleetFile, acrossHead+"  default: {trusted_network: true, "+keys+"}\n")
	return NewPlan(Request{Dir: dir})
}

// ranksOf returns the files of the hosts 10.0.0.1 and 10.0.0.2.
func ranksOf(t *testing.T, keys string) (head, worker Files) {
	t.Helper()
	p, err := planAcross(t, keys)
	if err != nil {
		t.Fatal(err)
	}
	return p.next.Hosts["10.0.0.1"].Files, p.next.Hosts["10.0.0.2"].Files
}

func TestAcross_Commands(t *testing.T) {
	for name, c := range map[string]struct {
		keys         string
		head, worker []string
	}{
		"vllm": {
			keys: vllmRanks + "gpus: [0+1], " + twoSets,
			head: []string{
				"--nnodes 2 --node-rank 0 --master-addr 10.0.0.1 --master-port 20032", "!--headless",
				"\nVLLM_HOST_IP=10.0.0.1", "HASTATE_RANK1_VLLM_HOST_IP=10.0.0.2", "HASTATE_RANK1_CUDA_VISIBLE_DEVICES=0,1",
			},
			worker: []string{"--nnodes 2 --node-rank 1 --master-addr 10.0.0.1 --master-port 20032 --headless"},
		},
		"several API servers": {
			keys:   "preset: vllm, command: /opt/vllm serve m --api-server-count 4, " + twoSets,
			head:   []string{"!--api-server-count 0"},
			worker: []string{"--headless --api-server-count 0"},
		},
		"sglang": {
			keys:   "preset: sglang, command: sglang serve --model-path m --enable-dp-attention, " + twoSets,
			head:   []string{"--nnodes 2 --node-rank 0 --dist-init-addr 10.0.0.1:20032", "!127.0.0.1:200"},
			worker: []string{"--nnodes 2 --node-rank 1 --dist-init-addr 10.0.0.1:20032", "!--headless"},
		},
		"container": {
			keys:   "preset: vllm, command: docker run --ipc host vllm/vllm-openai m, " + twoSets,
			head:   []string{"--network host -e VLLM_HOST_IP vllm/vllm-openai m", "--host 127.0.0.1", "! -p "},
			worker: []string{"--network host", "--node-rank 1", "--headless"},
		},
		"a faster network": {
			keys: "preset: vllm, command: /opt/vllm serve m --master_addr=192.168.0.1, across: [10.0.0.1, 10.0.0.2], " +
				"per_host: {10.0.0.1: {env: {VLLM_HOST_IP: 192.168.0.1}}}",
			head:   []string{"\nVLLM_HOST_IP=192.168.0.1", "!--master-addr"},
			worker: []string{"--node-rank 1", "!--master-addr"},
		},
		"own program": {
			keys:   "stateless: /run, command: '/opt/serve {port} {rank}/{ranks} {head} {head_port}', " + twoSets,
			head:   []string{"7302 0/2 10.0.0.1 20032"},
			worker: []string{"1/2 10.0.0.1 20032"},
		},
		"a worker without a port": {
			keys: "stateless: /run, command: '/opt/serve {port}', across: [[10.0.0.1, 10.0.0.2]], " +
				"per_host: {10.0.0.2: {command: '/opt/help {head}'}}",
			worker: []string{"/opt/help 10.0.0.1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			headFiles, workerFiles := ranksOf(t, c.keys)
			heads, workers := headFiles.ServerConfigs(), workerFiles.ServerConfigs()
			if len(heads) != 1 || len(workers) != 1 || len(heads[0].Workers) != 1 {
				t.Fatalf("the hosts have %+v and %+v", heads, workers)
			}
			head, worker := heads[0], workers[0]
			if head.Workers[0].NodeID != worker.NodeID || worker.Head != head.NodeID || worker.Group != "default" {
				t.Errorf("%+v and %+v do not name each other", head, worker)
			}
			expect(t, strings.Join(head.Command, " ")+"\n"+head.Env, c.head...)
			expect(t, strings.Join(head.Workers[0].Command, " "), c.worker...)
			expect(t, workerFiles[worker.Dir+"/"+ConfigFile], "!instances:")
		})
	}
}

func TestAcross_ErrorsAndWarnings(t *testing.T) {
	withFlags := func(flags string) string { return "preset: vllm, command: /opt/vllm serve m " + flags }
	for _, c := range [][2]string{
		{vllmRanks + "across: []", "line 4: models.default.across: the list is empty"},
		{vllmRanks + "across: 10.0.0.1", "expected a list of hosts for each server"},
		{vllmRanks + "across: [[10.0.0.1]]", "needs at least two"},
		{vllmRanks + "across: [[10.0.0.1, 10.0.0.9]]", "10.0.0.9 is a witness"},
		{vllmRanks + "across: [[10.0.0.1, 10.0.0.8]]", "10.0.0.8 is not in the hosts"},
		{withFlags("--master-addr 10.0.0.1, ") + twoSets, "10.0.0.1 is not the head of 10.0.0.3"},
		{withFlags("--master-addr 10.0.0.2, ") + "across: [10.0.0.1, 10.0.0.2]", "10.0.0.2 is not the head of 10.0.0.1"},
		{"preset: sglang, command: 'sglang serve --dist-init-addr fast:5000', " + twoSets, "fast is not the head of"},
		{vllmRanks + "env: {VLLM_HOST_IP: 192.168.0.1}, " + twoSets, "both have VLLM_HOST_IP=192.168.0.1"},
		{"preset: vllm, command: python -m vllm.entrypoints.openai.api_server, " + twoSets, "use 'vllm serve'"},
		{withFlags("-n 2 -r 0"), "the command has -n"},
		{vllmRanks + "across: [[10.0.0.1, 10.0.0.2], [10.0.0.2, 10.0.0.3]]", "listed twice"},
		{vllmRanks + "hosts: 10.0.0.1, " + twoSets, "remove one of the two"},
		{vllmRanks + "gpus: [0, 1], " + twoSets, "each host runs one rank"},
		{vllmRanks + "spares: {10.0.0.1: [1]}, " + twoSets, "cannot be a spare"},
		{"preset: vllm, " + twoSets, "across is only for a server that hanode starts"},
		{"preset: vllm, command: '/opt/start.sh {port}', " + twoSets, "put {rank}"},
		{"preset: vllm, command: docker run -p 80:80 vllm/vllm-openai m, " + twoSets, "need the host's network"},
		{withFlags("--node-rank 0, ") + twoSets, "10.0.0.2 runs rank 1"},
		{withFlags("--headless, ") + twoSets, "10.0.0.1 runs rank 0"},
		{withFlags("--nnodes=4, ") + twoSets, "across lists 2 hosts"},
		{withFlags("--distributed-executor-backend ray, ") + twoSets, "Ray"},

		{vllmRanks + "across: [[10.0.0.1, 10.0.0.2]]", "is down while any of its hosts is"},
		{vllmRanks + "gpus: [0+1], " + twoSets, "!GPUs"},
		{vllmRanks + "gpus: [0], " + twoSets, "needs 2 GPUs"},
		{withFlags("--nnodes 2"), "the command has --nnodes, but each host counts as a whole server"},
		{withFlags("--headless"), "the command has --headless"},
		{withFlags("--nnodes 1 --node-rank 0"), "!across"},
		{"stateless: /run, command: '/opt/browser --headless {port}'", "!across"},
	} {
		p, err := planAcross(t, c[0])
		if err != nil {
			expect(t, err.Error(), c[1])
		} else {
			expect(t, strings.Join(p.Warnings, "\n"), c[1])
		}
	}
}

func TestAcross_NeedsATrustedNetwork(t *testing.T) {
	for keys, refused := range map[string]bool{
		vllmRanks + twoSets:                                                true,
		vllmRanks + "allow_exposed: true, " + twoSets:                      true,
		vllmRanks + "trusted_network: false, " + twoSets:                   true,
		vllmRanks + "trusted_network: true, " + twoSets:                    false,
		"stateless: /run, command: '/opt/serve {port} {rank}', " + twoSets: true,
		"preset: vllm, command: /opt/vllm serve m --nnodes 2":              true,
		"preset: vllm, command: /opt/vllm serve m -tp 2":                   false,
	} {
		dir := memdir.New(t)
		put(t, dir, FleetFile, acrossHead+"  default: {"+keys+"}\n")
		_, err := NewPlan(Request{Dir: dir})
		if (err != nil) != refused || refused && !strings.Contains(err.Error(), `add "trusted_network: true"`) {
			t.Errorf("%s: %v", keys, err)
		}
	}
}

// Only the install of the head's host restarts a server, whichever of its ranks changes.
func TestAcross_ChangeInterruptsOnlyTheHead(t *testing.T) {
	head, worker := ranksOf(t, vllmRanks+twoSets)
	for _, keys := range []string{
		"preset: vllm, command: /opt/vllm serve other, ",
		vllmRanks + "per_host: {10.0.0.2: {command: /opt/vllm serve m --api-key sesame}}, ",
		vllmRanks + "per_host: {10.0.0.2: {env: {HF_TOKEN: sesame}}}, ",
	} {
		nextHead, nextWorker := ranksOf(t, keys+twoSets)
		ofHead := Compare(Host{ID: "10.0.0.1"}, head, nextHead)
		ofWorker := Compare(Host{ID: "10.0.0.2"}, worker, nextWorker)
		if !slices.Equal(slices.Compact(ofHead.Interrupted), []string{"10.0.0.1-default-1"}) ||
			len(ofWorker.Interrupted) > 0 {
			t.Errorf("%s interrupts %q and %q", keys, ofHead.Interrupted, ofWorker.Interrupted)
		}
		for _, change := range slices.Concat(ofHead.Changes, ofWorker.Changes) {
			expect(t, strings.Join(change.Lines, "\n"), "!sesame")
		}
	}
}
