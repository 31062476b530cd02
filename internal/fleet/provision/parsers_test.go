// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

var (
	vllmEnv    = flag.String("vllm-env", "", "Python environment with vLLM")
	sglangEnv  = flag.String("sglang-env", "", "Python environment with SGLang")
	oldParsers = flag.String("old-parsers", "",
		"directory with the packages of an old vLLM and SGLang, in subdirectories of those names")
)

// TestRealParsers gives what init writes to the servers' own argument parsers. `make test-parsers`
// runs it.
func TestRealParsers(t *testing.T) {
	if *oldParsers == "" {
		t.Skip("it needs real servers: make test-parsers")
	}
	for _, server := range []struct {
		preset, env, launcher string
		// commands are the models' keys. Each must be parsed with the values in want.
		commands, want []string
	}{
		{"vllm", *vllmEnv, "vllm", []string{
			"default: {preset: vllm, names: chat, command: vllm serve /m}",
			"chat: {preset: vllm, command: vllm serve /m -tp 2, gpus: [0+1]}",
			"m: {preset: vllm, names: [a, chat], command: vllm serve /m --enable-lora --lora-modules a=/a}",
		}, []string{`"host": "127.0.0.1"`, `"served_model_name": ["chat"]`}},
		{"sglang", *sglangEnv, "sglang.launch_server", []string{
			"default: {preset: sglang, names: chat, command: python3 -m sglang.launch_server --model-path /m}",
			"chat: {preset: sglang, names: 'qwen3:8b', command: " +
				"python3 -m sglang.launch_server --model-path /m --lora-paths a=/a}",
			"chat: {preset: sglang, command: python3 -m sglang.launch_server --model-path /m --tp-size 2 --dp-size 2 " +
				"--enable-dp-attention, gpus: [0+1]}",
		}, []string{`"host": "127.0.0.1"`, `"served_model_name": "chat"`, `"enable_metrics": true`}},
	} {
		for age, path := range map[string]string{"old": *oldParsers + "/" + server.preset, "new": ""} {
			t.Run(server.preset+"/"+age, func(t *testing.T) {
				var input []string
				for _, model := range server.commands {
					if age == "new" { // SGLang 1.0 has renamed the user's own flags
						model = strings.Replace(model, "--dp-size 2 --enable-dp-attention", "--attn-dp-size 2", 1)
					}
					command := apply(t, t.TempDir(), "hosts: a\nmodels: {"+model+"}").layout.hosts[0].servers[0].Command
					line, _ := json.Marshal(command[slices.Index(command, server.launcher)+1:])
					input = append(input, string(line))
				}
				// The last line shows that the parser refuses what it does not know.
				input = append(input, strings.Replace(input[0], "]", `,"--no-such-flag"]`, 1))
				cmd := exec.CommandContext(
					t.Context(),
					server.env+"/bin/python",
					"../../../testcluster/scripted/parse_arguments.py",
					server.preset,
				)
				cmd.Env, cmd.Stdin, cmd.Stderr = append(os.Environ(), "PYTHONPATH="+path,
					"HF_HUB_OFFLINE=1"), strings.NewReader(strings.Join(input, "\n")), t.Output()
				out, err := cmd.Output()
				results := strings.Split(string(out), "\nparsed ")
				if err != nil || len(results) != len(input)+1 {
					t.Fatalf("%v: %s", err, out)
				}
				t.Log(results[0])
				for _, result := range results[1:len(input)] {
					expect(t, result, server.want...)
				}
				expect(t, results[len(input)], "unrecognized arguments: --no-such-flag")
			})
		}
	}
}
