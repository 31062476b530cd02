// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"
)

// application is a coding agent. Its command runs one prompt without a terminal, and prints JSON
// events.
type application struct {
	name string
	// hidesReasoning is true if it does not print the model's reasoning.
	hidesReasoning bool
	// command starts with a path in node_modules. The prompt is appended.
	command []string
	// configure returns its environment, and its files by their paths in the home directory. The
	// idle timeout is in milliseconds, and empty for the application's default.
	configure func(url, key, idle string) (env []string, files map[string]string)
}

func unlessEmpty(value, text string) string {
	if value == "" {
		return ""
	}
	return text + value
}

var applications = []application{
	{
		name: "claude-code",
		command: []string{
			"@anthropic-ai/claude-code-linux-x64/claude", "--output-format", "stream-json", "--verbose",
			"--allowedTools", "Bash(echo:*)", "--permission-mode", "acceptEdits", "-p",
		},
		configure: func(url, key, idle string) ([]string, map[string]string) {
			return []string{
				"ANTHROPIC_BASE_URL=" + url,
				"ANTHROPIC_AUTH_TOKEN=" + key,
				"ANTHROPIC_MODEL=" + realModel,
				"ANTHROPIC_DEFAULT_HAIKU_MODEL=" + realModel,
				"CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC=1",
				"DISABLE_AUTOUPDATER=1",
				"DISABLE_TELEMETRY=1",
				"CLAUDE_CODE_MAX_CONTEXT_TOKENS=131072",
				unlessEmpty(idle, "CLAUDE_STREAM_IDLE_TIMEOUT_MS="),
				unlessEmpty(idle, "CLAUDE_BYTE_STREAM_IDLE_TIMEOUT_MS="),
			}, nil
		},
	},
	{
		name: "codex", hidesReasoning: true,
		command: []string{".bin/codex", "exec", "--json", "--skip-git-repo-check", "--sandbox", "workspace-write"},
		configure: func(url, key, idle string) ([]string, map[string]string) {
			return []string{"GATE_API_KEY=" + key}, map[string]string{".codex/config.toml": fmt.Sprintf(`model = %q
model_provider = "gate"
model_context_window = 131072
check_for_update_on_startup = false
analytics.enabled = false
[model_providers.gate]
name = "gate"
base_url = "%s/v1"
env_key = "GATE_API_KEY"
wire_api = "responses"
%s
`, realModel, url, unlessEmpty(idle, "stream_idle_timeout_ms = "))}
		},
	},
	{
		name:    "opencode",
		command: []string{"opencode-linux-x64/bin/opencode", "run", "--format", "json", "--thinking"},
		configure: func(url, key, idle string) ([]string, map[string]string) {
			env := []string{
				"OPENCODE_DISABLE_MODELS_FETCH=1", "OPENCODE_DISABLE_AUTOUPDATE=1", "OPENCODE_DISABLE_LSP_DOWNLOAD=1",
				"OPENCODE_DISABLE_DEFAULT_PLUGINS=1", "npm_config_offline=true",
			}
			return env, map[string]string{
				".config/opencode/opencode.json": fmt.Sprintf(`{
"autoupdate": false, "share": "disabled", "model": "gate/%[1]s", "permission": {"bash": "allow"},
"provider": {"gate": {"npm": "@ai-sdk/openai-compatible", "options": {"baseURL": "%s/v1", "apiKey": %q%s},
"models": {%[1]q: {"limit": {"context": 262144, "output": 8192}}}}}}`, realModel, url, key,
					unlessEmpty(idle, `, "chunkTimeout": `)),
			}
		},
	},
	{
		name:    "qwen-code",
		command: []string{".bin/qwen", "--output-format", "stream-json", "--approval-mode", "yolo", "-p"},
		configure: func(url, key, idle string) ([]string, map[string]string) {
			env := []string{
				"OPENAI_BASE_URL=" + url + "/v1",
				"OPENAI_API_KEY=" + key,
				"OPENAI_MODEL=" + realModel,
				unlessEmpty(idle, "QWEN_STREAM_IDLE_TIMEOUT_MS="),
			}
			return env, map[string]string{
				".qwen/settings.json": `{"privacy": {"usageStatisticsEnabled": false}, "model": {"generationConfig": {"contextWindowSize": 131072}},
"general": {"enableAutoUpdate": false}, "security": {"auth": {"selectedType": "openai"}}}`,
			}
		},
	},
}

// applicationRun is what one run has left.
type applicationRun struct {
	// output is what it printed, and written is what its tool call wrote.
	output, written string
	err             error
}

// applicationTimeout bounds a run, including its wait for a restarted server.
const applicationTimeout = 5 * time.Minute

// run starts the application in dir, with an empty home and none of this process's environment.
func (a application) run(t *testing.T, dir string, c *initCluster, idle time.Duration) applicationRun {
	modules, err := filepath.Abs("../applications/node_modules")
	if err != nil {
		return applicationRun{err: err}
	}
	milliseconds := ""
	if idle > 0 {
		milliseconds = strconv.FormatInt(idle.Milliseconds(), 10)
	}
	env, files := a.configure(c.url, applicationKey(a.name), milliseconds)
	home, work, temp := filepath.Join(dir, "home"), filepath.Join(dir, "work"), filepath.Join(dir, "tmp")
	all := map[string]string{
		filepath.Join(work, "out.txt"): "",
		filepath.Join(home, ".keep"):   "",
		filepath.Join(temp, ".keep"):   "",
	}
	for path, text := range files {
		all[filepath.Join(home, path)] = text
	}
	for path, text := range all {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return applicationRun{err: err}
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return applicationRun{err: err}
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), applicationTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(modules, a.command[0]), a.command[1:]...)
	cmd.Args, cmd.Dir = append(cmd.Args, "Write the words to a file."), work
	cmd.Env = append([]string{
		"PATH=" + filepath.Dir(*nodejsPath) + ":/usr/bin:/bin",
		"HOME=" + home,
		"TMPDIR=" + temp,
		"SHELL=/bin/bash",
		"LANG=C.UTF-8",
		"TERM=dumb",
		"DO_NOT_TRACK=1",
		"NODE_EXTRA_CA_CERTS=" + c.ca,
		"SSL_CERT_FILE=" + c.ca,
		"NODE_COMPILE_CACHE=" + filepath.Join(modules, ".cache"),
	}, env...)
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, time.Second
	output, err := cmd.CombinedOutput()
	if cmd.Process != nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // it may have left no process
	}
	written, _ := os.ReadFile(filepath.Join(work, "out.txt")) // the comparison shows an error
	return applicationRun{string(output), string(written), err}
}

func applicationKey(name string) string { return "made-up-key-of-" + name }
