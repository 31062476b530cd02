// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"strings"
	"testing"
)

func TestServerCommand_MakesAbortsVisible(t *testing.T) {
	for _, c := range []struct {
		preset, command, added string
		warns                  bool
	}{
		{"vllm", "/opt/venv/bin/vllm|serve|org/model", " --shutdown-timeout 5", false},
		{"vllm", "vllm|serve|m|--shutdown_timeout=60", "", false},
		{"vllm", "vllm|serve|--config=/srv/vllm.yaml", "", true},
		{"vllm", "vllm|serve|m|--disable-log-stats|--shutdown-timeout|9", "", true},
		{"sglang", "sglang|serve|--enable-metrics-for-all-schedulers", " --enable-metrics", false},
		{"vllm", "sh|-c|vllm serve m", "", true},
		{"vllm", "start|vllm", "", true},
		{"sglang", "python3|-m|sglang.launch_server", " --enable-metrics", false},
		{"sglang", "sglang|serve|--enable-metrics", "", false},
		{"llamacpp", "llama-server", " --log-verbosity 2", false},
		{"llamacpp", "llama-server|-lv|4", "", false},
	} {
		s := server{Model: Model{Preset: c.preset, Command: strings.Split(c.command, "|")}}
		if err := s.complete(false); err != nil {
			t.Fatal(err)
		}
		got, warnings := strings.Join(s.Command, " "), strings.Join(s.warnings(), "\n")
		if got != strings.ReplaceAll(c.command, "|", " ")+c.added || strings.Contains(warnings, "aborted response") != c.warns || strings.Contains(warnings, "also has"+c.added) != (c.added != "") {
			t.Errorf("%s becomes %s, with the warnings %q", c.command, got, warnings)
		}
	}
}

func TestServerCommand_GetsItsPortAndGPUs(t *testing.T) {
	const cuda = "CUDA_DEVICE_ORDER=PCI_BUS_ID CUDA_VISIBLE_DEVICES=2,3 "
	const vllmFlags = " --served-model-name m --shutdown-timeout 5"
	for _, c := range []struct{ preset, command, want, port string }{
		{"vllm", "vllm serve /m", cuda + "vllm serve /m --port 7302 --host 127.0.0.1" + vllmFlags, "7302"},
		{"vllm", "vllm serve /m --port 9000 --served-model-name=x", cuda + "vllm serve /m --port 9000 --served-model-name=x --host 127.0.0.1 --shutdown-timeout 5", "9000"},
		{"llamacpp", "llama-server -v", cuda + "llama-server -v --port 7302 --alias m", "7302"},
		{"ollama", "ollama serve", cuda + "OLLAMA_HOST=127.0.0.1:7302 ollama serve", "7302"},
		{"openai", `start 127.0.0.1:{port} --gpus={gpu} 'a  b'"\"c" d\'`, `start 127.0.0.1:7302 --gpus=2,3 a  b"c d'`, "7302"},
		{"vllm", "docker run vllm/vllm-openai /m", `docker run --gpus "device=2,3" -p 127.0.0.1:7302:8000 vllm/vllm-openai /m` + vllmFlags, "7302"},
		{"sglang", "docker run --device /dev/infiniband i sglang serve", `docker run --device /dev/infiniband --gpus "device=2,3" -p 127.0.0.1:7302:30000 i sglang serve --host 0.0.0.0 --served-model-name m --enable-metrics`, "7302"},
		{"openai", "podman run -- i --port 80", "podman run --device nvidia.com/gpu=2 --device nvidia.com/gpu=3 -p 127.0.0.1:7302:80 -- i --port 80", "7302"},
		{"openai", "docker run --gpus all -p 127.0.0.1:{port}:80 i --host 0.0.0.0", cuda + "docker run --gpus all -p 127.0.0.1:7302:80 -e CUDA_DEVICE_ORDER -e CUDA_VISIBLE_DEVICES i --host 0.0.0.0", "7302"},
		{"vllm", "docker run --gpus={gpu} -p 127.0.0.1:1:2 -p 127.0.0.1:9000:8000 i", "docker run --gpus=2,3 -p 127.0.0.1:1:2 -p 127.0.0.1:9000:8000 i", "9000"},
		{"llamacpp", "docker run --net=host --gpus={gpu} llama.cpp:server -v", "docker run --net=host --gpus=2,3 llama.cpp:server -v --port 7302 --host 127.0.0.1 --alias m", "7302"},
	} {
		s := apply(t, t.TempDir(), "hosts: a\nmodels:\n  m:\n    gpus: [2+3]\n    preset: "+c.preset+"\n    command: |\n      "+c.command).layout.hosts[0].servers[0]
		if s.line() != c.want || s.Target != "http://127.0.0.1:"+c.port {
			t.Errorf("%s becomes\n%s at %s, want\n%s", c.command, s.line(), s.Target, c.want)
		}
	}
}
