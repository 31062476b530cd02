// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"regexp"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

const (
	vllmContainer = "preset: vllm, command: docker run --gpus all vllm/vllm-openai m "
	vllmProgram   = "preset: vllm, command: /opt/vllm serve m "
	sglangProgram = "preset: sglang, command: sglang serve m "
	fourEach      = ", gpus: [0+1+2+3], " + twoSets
)

// commandsAndWarnings returns the error, or else the commands of the first host and the warnings.
func commandsAndWarnings(p *Plan, err error) string {
	if err != nil {
		return err.Error()
	}
	server := Files(p.next.Hosts["10.0.0.1"].Files).ServerConfigs()[0]
	text := "head: " + strings.Join(server.Command, " ") + ";"
	for _, worker := range server.Workers {
		text += "worker: " + strings.Join(worker.Command, " ") + ";"
	}
	return text + strings.Join(p.Warnings, "\n")
}

func TestParallel_SettingsAndWarnings(t *testing.T) {
	for keys, want := range map[string][]string{
		vllmContainer + "-tp 8 -pp 2, " + twoSets:                                {"--shm-size 16g vllm/", "!64 MB"},
		vllmContainer + "-dp 2":                                                  {"--shm-size 16g"},
		vllmContainer + "-tp 1":                                                  {"!--shm-size"},
		vllmContainer + "-tp 2, verbatim: true, allow_exposed: true":             {"64 MB", "!16g vllm/"},
		"preset: vllm, command: docker run --shm-size=1g vllm/vllm-openai -tp 2": {"!16g"},
		"preset: vllm, command: docker run --ipc host vllm/vllm-openai -tp 2":    {"!16g"},

		vllmProgram + "-tp 8 -pp 2" + fourEach:                           {"with -tp 8 -pp 2 each rank needs 8 GPUs, but gets 4"},
		vllmProgram + "-tp 4 --data_parallel_size=4" + fourEach:          {"needs 8 GPUs"},
		vllmProgram + "-tp 4 -pp 2" + fourEach:                           {"!GPUs", "!rpc-port"},
		vllmProgram + "-tp 3" + fourEach:                                 {"2 hosts cannot share equally"},
		vllmProgram + "-dp 8 -dpl 1, gpus: [0]":                          {"!GPUs"},
		vllmProgram + "-pp 2, env: {CUDA_VISIBLE_DEVICES: 3}":            {"a server needs 2 GPUs, but gets 1"},
		sglangProgram + "--tp 8 --dp 8 --enable-dp-attention" + fourEach: {"!GPUs", "!rpc-port"},
		sglangProgram + "--tp 8 --dp 2" + fourEach:                       {"needs 8 GPUs"},

		vllmProgram + "-dp 2, " + twoSets:           {"--data-parallel-rpc-port 20033;worker", "--data-parallel-rpc-port 20033;!"},
		vllmProgram + "-dp 2 -dpp 9000, " + twoSets: {"!rpc-port"},
		vllmProgram + "-dp 2":                       {"!rpc-port"},
	} {
		expect(t, commandsAndWarnings(planAcross(t, keys))+"!", want...)
	}
}

func TestParallel_AnUpgradeRestartsNoServer(t *testing.T) {
	dir := memdir.New(t)
	file := acrossHead + "  default: {trusted_network: true, " + vllmContainer + "-dp 2, " + twoSets + "}\n"
	apply(t, dir, file)
	expect(t, commandsAndWarnings(NewPlan(Request{Dir: dir})), "--shm-size 16g vllm/", "rpc-port")

	older := regexp.MustCompile(`, "?--(?:shm-size|data-parallel-rpc-port)"?, [^],]+`)
	p := apply(t, dir, file)
	for id, host := range p.next.Hosts {
		for name, text := range host.Files {
			host.Files[name] = older.ReplaceAllString(text, "")
			put(t, dir, id+"/"+name, host.Files[name])
		}
	}
	if err := p.writeState(); err != nil {
		t.Fatal(err)
	}
	expect(t, commandsAndWarnings(NewPlan(Request{Dir: dir})), "!16g vllm/", "!rpc-port", "64 MB")

	put(t, dir, FleetFile, strings.Replace(file, "-dp 2", "-dp 4", 1))
	expect(t, commandsAndWarnings(NewPlan(Request{Dir: dir})), "--shm-size 16g vllm/", "rpc-port", "!64 MB")
}

func TestWeightsDaemon_IsRefusedWhereItCannotWork(t *testing.T) {
	const daemon = ", env: {HASTATE_WEIGHTS_DAEMON: /opt/vllm preload --model m --port 1 -tp 2}"
	const client = vllmProgram + "--load-format ipc_cache "
	pair := func(model, daemonModel string) string {
		return "preset: vllm, command: vllm serve " + model + " --load-format ipc_cache, " +
			"env: {HASTATE_WEIGHTS_DAEMON: vllm preload --model " + daemonModel + "}"
	}
	for _, c := range []struct{ keys, want string }{
		{client + "-tp 2" + daemon, "--port 7302"},
		{client + daemon, "give both -tp 2"},
		{vllmProgram + "-tp 2" + daemon, "a second copy"},
		{"preset: vllm, command: '/opt/run.sh {port}'" + daemon, "/opt/run.sh 7302"},
		{pair("/v2", "/v1"), "loads /v1"},
		{pair("/v1", "/v1/"), "--port 7302"},
		{pair("Qwen/Qwen3-8B", "Qwen/Qwen3-8B-Base"), "loads Qwen/Qwen3-8B-Base"},
		{vllmContainer + daemon, "a container cannot reach"},
		{client + "-tp 2" + daemon + ", hosts: 10.0.0.2, gpus: [0], spares: {10.0.0.1: [1]}", "idle spare"},
		{"preset: vllm, version: m:1, command: '/opt/vllm serve /{version} --load-format ipc_cache'", "old version's weights"},
	} {
		expect(t, commandsAndWarnings(planAcross(t, c.keys)), c.want)
	}
}
