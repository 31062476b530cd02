// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"strings"
	"testing"
)

func TestCommands(t *testing.T) {
	for _, test := range []struct {
		command, paths, download string
		direct                   bool
	}{
		{"/opt/bin/vllm serve /srv/m/ --tokenizer=/srv/t", "/srv/m /srv/t", "", true},
		{"vllm serve Qwen/Qwen3-8B --served-model-name a/b", "", "Qwen/Qwen3-8B", true},
		{"vllm serve /srv/{version}", "", "", true},
		{"python3 -m sglang.launch_server --model-path org/m", "", "org/m", true},
		{"llama-server -hf org/m:Q4_0 -m /srv/saved.gguf", "", "org/m:Q4_0", true},
		{"llama-server -mu https://hub.example/m.gguf?token=secret", "", "https://hub.example/m.gguf", true},
		{"/opt/start.sh --model /srv/m", "/srv/m", "", false},
		{"ollama serve", "", "", true},
	} {
		command := strings.Fields(test.command)
		paths := strings.Join(Paths(command), " ")
		if paths != test.paths || Download(command) != test.download || ReadDirectly(command) != test.direct {
			t.Errorf("%s: got %q, %q and %v", test.command, paths, Download(command), ReadDirectly(command))
		}
	}
}
