// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/gguf"
	"github.com/hastate/hastate/internal/testutil/signals"
)

// startOneHost runs a fleet with one server of one model, and waits until it is ready. Its host's
// node has the HTTP API on port 7201.
func startOneHost(t *testing.T, model, env object) *upFleet {
	listen := addresses(t, 1)[0]
	f := &upFleet{
		hosts: newAddresses()[:1],
		url:   "http://" + listen,
		env:   []string{"XDG_CONFIG_HOME=" + t.TempDir()},
		dir:   t.TempDir(),
	}
	model["per_host"] = f.placeOnHosts(func(int) object { return object{"env": env} })
	text, err := yaml.Marshal(object{
		"hosts":   f.hosts,
		"profile": "wan",
		"node":    object{"api_listen": f.hosts[0] + ":7201"},
		"gate":    object{"limits": object{"hold_time": "1s"}},
		"models":  object{realModel: model},
	})
	if err = errors.Join(err, os.WriteFile(filepath.Join(f.dir, "fleet.yaml"), text, 0o600)); err != nil {
		t.Fatal(err)
	}
	keepFleetLogs(t, f.dir)

	args := []string{"up", "--dir", f.dir, "--listen", listen}
	f.up = start(t, proc.Spec{Name: "hactl up", Path: hactlPath, Args: args, Env: f.env})
	t.Cleanup(func() {
		if err := f.up.Stop(patience); err != nil {
			t.Error(err)
		}
	})
	f.awaitReady(t)
	f.key = strings.TrimSpace(read(t, filepath.Join(f.dir, "client-key")))
	return f
}

// awaitOutput waits until a command of hactl prints a text, and returns all that it has printed.
func (f *upFleet) awaitOutput(t *testing.T, want string, args ...string) (output string) {
	t.Helper()
	f.await(t, want, func() error {
		r := runProgram(t, f.env, hactlPath, args...)
		output = r.stdout
		if !strings.Contains(output, want) {
			return errors.New(r.String())
		}
		return nil
	})
	return output
}

// The server prints a prompt when it crashes, and again in each start that fails afterward.
func TestHactlCrashOutput_OnlyForOperators(t *testing.T) {
	t.Parallel()
	pidFile := filepath.Join(t.TempDir(), "pid")
	script := fmt.Sprintf(`if [ ! -e %s ]; then %s -models %s -http localhost:{port} -control localhost:0 & `+
		`echo $! >%[1]s; wait; fi; printf 'ValueError: \033[2J%%s\n' "$PROMPT"; exit 1`,
		pidFile, enginePath, realModel)
	f := startOneHost(t, object{
		"preset": "vllm", "model": realModel, "verbatim": true, "allow_exposed": true,
		"command": []string{"sh", "-c", script},
	}, object{"PROMPT": planted})
	host := f.hosts[0]
	server := host + "-" + realModel + "-1"
	certs := t.TempDir() // the directory of a running fleet gets no new keys
	cert := func(name string) string { return filepath.Join(certs, name) }
	file := func(name string) string { return filepath.Join(f.dir, name) }
	for _, name := range []string{"ca.pem", "ca.key", "admin.pem", "admin.key"} {
		if err := os.WriteFile(cert(name), []byte(read(t, file(name))), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	as := func(role string, args ...string) []string {
		return append(args, "--endpoints", host+":7001",
			"--tls-ca", cert("ca.pem"), "--tls-cert", cert(role+".pem"), "--tls-key", cert(role+".key"))
	}
	for _, role := range []string{"operator", "reader", "app"} {
		f.awaitOutput(t, role, "cert", "issue", role, "--role", role, "--dir", certs)
	}
	watch := start(t, proc.Spec{Name: "watch", Path: hactlPath, Args: as("app", "watch", "-o", "json"), Env: f.env})

	pid, err := strconv.Atoi(strings.TrimSpace(read(t, pidFile)))
	if err != nil {
		t.Fatal(err)
	}
	signals.Send(t, pid, syscall.SIGKILL)
	f.awaitOutput(t, "crash loop", "status")

	// Operators and admins get the lines, as text.
	api := func(role, path string) string {
		return runProgram(t, nil, "curl", "-sS", "--noproxy", "*", "--cacert", cert("ca.pem"),
			"--cert", cert(role+".pem"), "--key", cert(role+".key"), "https://"+host+":7201/v1/"+path).stdout
	}
	paths := []string{"status?ask_others=true&with_output=true", "groups/" + realModel + "/history?with_output=true"}
	for _, role := range []string{"admin", "operator"} {
		for _, command := range [][]string{{"status"}, {"history", realModel}} {
			f.awaitOutput(t, "| ValueError: "+planted, as(role, command...)...)
		}
		for _, path := range paths {
			if got := api(role, path); !strings.Contains(got, planted) {
				t.Errorf("%s gets from %s: %s", role, path, got)
			}
		}
	}

	// Each other place has a text that shows that it was read, and not the prompt.
	lacks := func(place, text, want string) {
		t.Helper()
		if strings.Contains(text, planted) || !strings.Contains(text, want) {
			t.Errorf("%s has the prompt, or lacks %q:\n%.3000s", place, want, text)
		}
	}
	for command, want := range map[string]string{
		"status":                            "hactl logs " + server,
		"status -o json":                    "output_withheld",
		"history " + realModel:              "hactl logs " + server,
		"history -o json " + realModel:      "output_withheld",
		"group show -o json " + realModel:   "exit code 1",
		"availability -o json " + realModel: "totals",
	} {
		lacks(command, f.awaitOutput(t, want, as("reader", strings.Fields(command)...)...), want)
	}
	for _, path := range paths {
		lacks("a reader's "+path, api("reader", path), "output_withheld")
		lacks("an application's "+path, api("app", path), "permission denied")
		lacks("a request without with_output", api("admin", strings.Replace(path, "output=true", "output=false", 1)),
			"output_withheld")
	}
	lacks("an application's watch", watch.Tail(), realModel)
	_, err = f.request(within(t), http.MethodPost, "/v1/completions", `{"model": "`+realModel+`", "prompt": "a"}`)
	lacks("the gate's error", fmt.Sprint(err), "503")
	for _, port := range []string{"7101", "7102"} {
		for path, want := range map[string]string{"/metrics": "hastate_", "/readyz?instances=true": ""} {
			r := runProgram(t, nil, "curl", "-sS", "--noproxy", "*", "http://"+host+":"+port+path)
			lacks(port+path, r.stdout, want)
		}
	}

	report := filepath.Join(t.TempDir(), "report.tar.gz")
	f.awaitOutput(t, "wrote", "debug", report)
	lacks("the bug report", fmt.Sprint(unpack(t, report)), "exit code 1")
	lacks("the log of the host's node", read(t, file("logs/"+host+".log")), "level=")
	lacks("the gate's log", read(t, file("logs/app-gate.log")), "level=")

	// Snapshots and backups have only what the Raft log has had.
	var stored []string
	err = filepath.WalkDir(file("data"), func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && entry.Name() != "ballast" {
			stored = append(stored, read(t, path))
		}
		return err
	})
	has := func(text string) bool {
		return slices.ContainsFunc(stored, func(content string) bool { return strings.Contains(content, text) })
	}
	if err != nil || has(planted) || !has("exit code 1") {
		t.Errorf("the data directories have the prompt (%v), or lack the crash: %v", has(planted), err)
	}
}

// TestCrashOnThePage makes each real server crash, and looks for the cause on the dashboard.
func TestCrashOnThePage(t *testing.T) {
	if *nodejsPath == "" {
		t.Skip("it needs real servers and Chromium: use make test-crashes")
	}
	for _, server := range []scriptedServer{scriptedVLLM, scriptedSGLang} {
		t.Run(server.name, func(t *testing.T) {
			_, command := server.prepare(t)
			command[slices.Index(command, serverPort)] = "{port}"
			f := startOneHost(t, object{"preset": server.name, "command": command}, object{"SCRIPT_DIR": t.TempDir()})

			// The gate may hold the request until the server is back.
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			f.stream(ctx, chatStreams, "#crash", shortAnswer, nil)
			f.expectOnPage(t, "RuntimeError: CUDA error: an illegal memory access was encountered")
		})
	}

	t.Run("llamacpp", func(t *testing.T) {
		weights := filepath.Join(t.TempDir(), "tiny.gguf")
		if err := os.WriteFile(weights, gguf.Tiny(1), 0o600); err != nil {
			t.Fatal(err)
		}
		command := []string{*llamaServerPath, "-m", weights, "--threads", "1", "--metrics", "--offline"}
		f := startOneHost(t, object{"preset": "llamacpp", "model": realModel, "command": command}, object{})

		// It has mapped the file, so its next request ends with SIGBUS, and its next start fails.
		if err := os.Truncate(weights, int64(len(gguf.Tiny(1))/2)); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		f.stream(ctx, chatStreams, "Once upon a time", shortAnswer, nil)
		f.expectOnPage(t, "model is corrupted or incomplete")
	})

	t.Run("ollama", func(t *testing.T) {
		store := t.TempDir()
		createModelWithTemplate(t, store, gguf.Tiny(1), gguf.ScriptedOllamaTemplate)
		f := startOneHost(t,
			object{"preset": "ollama", "model": realModel + ":" + realTag, "command": []string{*ollamaPath, "serve"}},
			object{"OLLAMA_MODELS": store, "HOME": store, "OLLAMA_NO_CLOUD": "1"})

		// As after an abort in its C code, the stacks of all goroutines follow the cause.
		signals.Send(t, serverPid(t, f.hosts[0], "ollama serve"), syscall.SIGABRT)
		f.expectOnPage(t, "SIGABRT: abort")
	})
}

// expectOnPage waits until status and the dashboard show a crash's cause.
func (f *upFleet) expectOnPage(t *testing.T, cause string) {
	t.Helper()
	f.awaitOutput(t, "last lines of", "status")
	t.Log(f.awaitOutput(t, "last lines of", "history", realModel))

	dashboard := start(t, proc.Spec{Name: "dashboard", Path: hactlPath, Args: []string{"dashboard"}, Env: f.env})
	var url string
	eventually(t, "the dashboard's URL", func() error {
		url = regexp.MustCompile(`http://\S+`).FindString(dashboard.Tail())
		if url == "" {
			return errors.New(dashboard.Tail())
		}
		return nil
	})
	r := runProgram(t, nil, *nodejsPath, "../../internal/observe/dashboard/browser/read.js", url, cause,
		filepath.Base(t.Name()))
	if r.code != 0 {
		t.Fatal(r, f.status(t))
	}
	t.Log(f.awaitOutput(t, cause, "status"))
}
