// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestServerCommand_OfTheFlags(t *testing.T) {
	for _, c := range []struct {
		preset, command, added string
		refused                bool
	}{
		{"vllm", "/opt/venv/bin/vllm|serve|org/model", " --host 127.0.0.1", false},
		{"vllm", "vllm|serve|m|--host=0.0.0.0", "", false},
		{"vllm", "vllm|serve|--config=/srv/vllm.yaml", "", false},
		{"vllm", "vllm|serve|m|--disable-log-stats|--host|::1", "", true},
		{"sglang", "sglang|serve|--enable-metrics-for-all-schedulers", " --enable-metrics", false},
		{"sglang", "sh|-c|sglang serve m", "", true},
		{"vllm", "start|vllm", "", false},
		{"sglang", "python3|-m|sglang.launch_server", " --enable-metrics", false},
		{"sglang", "sglang|serve|--enable-metrics", "", false},
		{"llamacpp", "llama-server", "", false},
	} {
		s := server{Preset: c.preset, Command: strings.Split(c.command, "|")}
		if err := s.complete(); err != nil {
			t.Fatal(err)
		}
		got := strings.Replace(strings.Join(s.Command, " "), " --port 7301", "", 1)
		if got != strings.ReplaceAll(c.command, "|", " ")+c.added || (s.checkAbortCounters() != nil) != c.refused {
			t.Errorf("%s becomes %s", c.command, got)
		}
	}
}

func TestServerCommand_GetsItsPortAndGPUs(t *testing.T) {
	const cuda = "CUDA_DEVICE_ORDER=PCI_BUS_ID CUDA_VISIBLE_DEVICES=2,3 "
	const vllmFlags = " --served-model-name m"
	for _, c := range []struct{ preset, command, want, port string }{
		{"vllm", "vllm serve /m", cuda + "vllm serve /m --port 7302 --host 127.0.0.1" + vllmFlags, "7302"},
		{
			"vllm",
			"vllm serve /m --port 9000 --served-model-name=x",
			cuda + "vllm serve /m --port 9000 --served-model-name=x --host 127.0.0.1",
			"9000",
		},
		{"llamacpp", "llama-server -v", cuda + "llama-server -v --port 7302 --alias m", "7302"},
		{"ollama", "ollama serve", cuda + "OLLAMA_HOST=127.0.0.1:7302 ollama serve", "7302"},
		{
			"openai",
			`start 127.0.0.1:{port} --gpus={gpu} 'a  b'"\"c" d\'`,
			`start 127.0.0.1:7302 --gpus=2,3 a  b"c d'`,
			"7302",
		},
		{
			"vllm",
			"docker run vllm/vllm-openai /m",
			`docker run --gpus "device=2,3" -p 127.0.0.1:7302:8000 --shm-size 16g vllm/vllm-openai /m` + vllmFlags,
			"7302",
		},
		{
			"sglang",
			"docker run --device /dev/infiniband i sglang serve",
			`docker run --device /dev/infiniband --gpus "device=2,3" -p 127.0.0.1:7302:30000 --shm-size 16g i sglang ` +
				`serve --host 0.0.0.0 --served-model-name m --enable-metrics`,
			"7302",
		},
		{
			"openai",
			"podman run -- i --port 80",
			"podman run --device nvidia.com/gpu=2 --device nvidia.com/gpu=3 -p 127.0.0.1:7302:80 -- i --port 80",
			"7302",
		},
		{
			"openai",
			"docker run --gpus all -p 127.0.0.1:{port}:80 i --host 0.0.0.0",
			cuda +
				"docker run --gpus all -p 127.0.0.1:7302:80 -e CUDA_DEVICE_ORDER -e CUDA_VISIBLE_DEVICES i " +
				"--host 0.0.0.0",
			"7302",
		},
		{
			"vllm",
			"docker run --gpus={gpu} -p 127.0.0.1:1:2 -p 127.0.0.1:9000:8000 i",
			"docker run --gpus=\"device=2,3\" -p 127.0.0.1:1:2 -p 127.0.0.1:9000:8000 --shm-size 16g i",
			"9000",
		},
		{
			"vllm",
			"vllm serve /m --download-dir /c/{gpu}",
			cuda + "vllm serve /m --download-dir /c/2,3 --port 7302 --host 127.0.0.1" + vllmFlags,
			"7302",
		},
		{"openai", "ROCR_VISIBLE_DEVICES={gpu} start {port}", "env ROCR_VISIBLE_DEVICES=2,3 start 7302", "7302"},
		{
			"openai",
			"docker run --gpus device={gpu} i --port 80",
			`docker run --gpus "device=2,3" -p 127.0.0.1:7302:80 i --port 80`,
			"7302",
		},
		{
			"openai",
			"podman run --device=amd.com/gpu={gpu} i --port 80",
			"podman run --device=amd.com/gpu=2 --device amd.com/gpu=3 -p 127.0.0.1:7302:80 i --port 80",
			"7302",
		},
		{
			"tgi",
			"docker run -v /c{gpu}:/data i",
			`docker run -v /c2,3:/data --gpus "device=2,3" -p 127.0.0.1:7302:80 i`,
			"7302",
		},
		{
			"sglang",
			"sglang serve --enable-dp-attention",
			cuda +
				"sglang serve --enable-dp-attention --port 7302 --served-model-name m --enable-metrics " +
				"--dist-init-addr 127.0.0.1:20032",
			"7302",
		},
		{
			"llamacpp",
			"GGML_VK_VISIBLE_DEVICES={gpu} llama-server",
			cuda + "env GGML_VK_VISIBLE_DEVICES=2,3 llama-server --port 7302 --alias m",
			"7302",
		},
		{"llamacpp", "llama-server --models-dir /d", cuda + "llama-server --models-dir /d --port 7302", "7302"},
		{
			"llamacpp",
			"docker run --net=host --gpus={gpu} llama.cpp:server -v",
			"docker run --net=host --gpus=\"device=2,3\" llama.cpp:server -v --port 7302 --host 127.0.0.1 --alias m",
			"7302",
		},
	} {
		s := apply(t, memdir.New(t),
			"hosts: a\nmodels:\n  m:\n    gpus: [2+3]\n    preset: "+c.preset+"\n    command: |\n      "+c.command).layout.hosts[0].servers[0]
		if s.line() != c.want || s.Target != "http://127.0.0.1:"+c.port {
			t.Errorf("%s becomes\n%s at %s, want\n%s", c.command, s.line(), s.Target, c.want)
		}
	}
}

// Each row is a model's keys, and what its configuration, its variables and the run's output must
// have.
func TestServerCommand_KeysAndWarnings(t *testing.T) {
	for model, want := range map[string][]string{
		`preset: vllm, command: vllm serve /m`: {
			"new server m-1 at http://127.0.0.1:7302, with --port 7302 --host 127.0.0.1",
		},
		`preset: vllm, command: "vllm serve /m --host ::1 --port {port}", verbatim: true`: {
			`--port, "7302"]`, "make sure that it has that name",
		},
		`preset: vllm, command: "docker run i"`:                              {"mount a volume at /root/.cache/vllm"},
		`preset: vllm, command: "docker run --network host i --port {port}"`: {"cannot see where"},
		`preset: vllm, command: vllm serve /m, stall: {idle: 2m, prefill: 10m}`: {
			"stall: {decode: 0s, prefill: 10m0s, idle: 2m0s}",
		},
		`preset: vllm, command: vllm serve /m --lora-modules a=/a b=/b, names: [b, a, base]`: {"--served-model-name, base"},
		`preset: vllm, command: [vllm, serve, --lora_modules, '{"name": "m"}']`: {
			"--served-model-name, m-base",
		},
		`preset: sglang, command: sglang serve, names: ["qwen3:8b"]`: {
			`--served-model-name, "m",`,
			`{model: qwen3:8b, group: "m", served_model: "m",`,
		},
		`preset: vllm, command: vllm serve /m, gpus: [1], env: {HIP_VISIBLE_DEVICES: 0}`: {
			"HIP_VISIBLE_DEVICES conflicts",
		},
		`preset: vllm, command: "start {port} {gpu}", gpus: [1]`: {
			"cannot tell whether", "!CUDA_VISIBLE_DEVICES=1",
		},
		`preset: vllm, command: "docker run --gpus device=0 --name c{gpu} i", gpus: [1]`: {
			"remove the command's own choice",
		},
		`preset: vllm, command: docker run i, gpus: [0+1]`: {"--shm-size"},
		`preset: ollama, command: ollama serve, gpus: [1]`: {"OLLAMA_VULKAN"},
		`preset: ollama, command: ollama serve, gpus: [1], env: {OLLAMA_VULKAN: 0}`: {
			"!uses Vulkan", "CUDA_VISIBLE_DEVICES=1",
		},
		`preset: llamacpp, command: llama-server, gpus: [1]`:                                                      {"uses Vulkan"},
		`preset: llamacpp, command: "start {port}"`:                                                               {"cannot see the server's flags", "verbatim: true"},
		`preset: sglang, command: "start {port}", verbatim: true`:                                                 {"!--enable-metrics"},
		`preset: vllm, command: "start {port}"`:                                                                   {"cannot see where"},
		`preset: vllm, command: "start {port}", verbatim: true`:                                                   {"!cannot see where"},
		`preset: llamacpp, command: llama-server, env: {LLAMA_ARG_ENDPOINT_METRICS: 1}`:                           {"!hang detection"},
		`preset: sglang, command: "start --port {port} --enable-dp-attention --enable-metrics", gpus: [1+2, 3+4]`: {"its own --dist-init-addr"},
	} {
		dir := memdir.New(t)
		p := apply(t, dir, "hosts: a\nmodels: {m: {"+model+"}}")
		server := "a/" + p.layout.hosts[0].servers[0].Name
		expect(
			t,
			fmt.Sprint(get(dir, server+"/hanode.yaml"), get(dir, server+"/node.env"), p.Warnings, p.Changes),
			want...,
		)
	}
}
