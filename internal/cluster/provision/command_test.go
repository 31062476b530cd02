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
		{"vllm", "docker|compose|up|vllm", "", true},
		{"sglang", "python3|-m|sglang.launch_server", " --enable-metrics", false},
		{"sglang", "sglang|serve|--enable-metrics", "", false},
		{"llamacpp", "llama-server", " --log-verbosity 2", false},
		{"llamacpp", "llama-server|-lv|4", "", false},
	} {
		s := Settings{Preset: c.preset, Command: strings.Split(c.command, "|")}
		got, warnings := strings.Join(s.serverCommand(), " "), strings.Join(s.warnings(), "\n")
		if got != strings.Join(s.Command, " ")+c.added || strings.Contains(warnings, "aborted response") != c.warns || strings.Contains(warnings, "also has"+c.added) != (c.added != "") {
			t.Errorf("%s becomes %s, with the warnings %q", c.command, got, warnings)
		}
	}
}
