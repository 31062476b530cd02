// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/engine/preset"
)

// hactl runs a command line in this process.
func hactl(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, err bytes.Buffer
	code = run(t.Context(), args, strings.NewReader(""), &out, &err)
	return code, out.String(), err.String()
}

func TestPresetListAndShow(t *testing.T) {
	code, out, _ := hactl(t, "preset", "list")
	for _, name := range preset.Names() {
		if code != exitOK || !strings.Contains(out, "\n"+name+" ") {
			t.Errorf("code %d, %s is not in\n%s", code, name, out)
		}
	}
	var all []preset.Preset
	code, out, _ = hactl(t, "preset", "list", "-o", "json")
	if code != exitOK || json.Unmarshal([]byte(out), &all) != nil || len(all) != len(preset.Names()) {
		t.Errorf("code %d:\n%s", code, out)
	}
	code, out, _ = hactl(t, "preset", "show", "vllm")
	if code != exitOK ||
		!strings.Contains(out, "START WITH  --enable-sleep-mode: for --instance-standby sleep") ||
		!strings.Contains(out, "TRAP") {
		t.Errorf("code %d:\n%s", code, out)
	}
	if code, _, text := hactl(t, "preset", "show", "vlm"); code != exitFailed ||
		!strings.Contains(text, "use one of vllm") ||
		!strings.Contains(text, "next: see hactl preset list") {
		t.Errorf("code %d: %s", code, text)
	}
}

// A vLLM that was started with --api-key: what it does not say without the key is not guessed.
func TestPresetTest_Key(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasPrefix(r.URL.Path, "/v1"):
			w.WriteHeader(http.StatusUnauthorized)
		case r.URL.Path != "/health":
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	defer s.Close()
	file := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(file, []byte("wrong"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args []string
		want []string
	}{
		{
			nil,
			[]string{
				"cannot identify the server",
				"GET /v1/models: 401",
				"next: write the server's API key into a file and give that with --api-key-file",
			},
		},
		{[]string{"--api-key-file", file}, []string{"next: the key in " + file + " is not the server's"}},
		{
			[]string{"--preset", "vllm"},
			[]string{"state     ok", "models    needs key", "canary    needs key", "--api-key-file"},
		},
	} {
		code, out, text := hactl(t, append([]string{"preset", "test", s.URL}, c.args...)...)
		for _, want := range c.want {
			if code != exitFailed || !strings.Contains(out+text, want) {
				t.Errorf("%q: code %d, %q is not in\n%s%s", c.args, code, want, out, text)
			}
		}
	}
}

// A vLLM as most people start it: healthy, without the development mode.
func TestPresetTest(t *testing.T) {
	answers := map[string]string{
		"/health":         "",
		"/v1/models":      `{"object":"list","data":[{"id":"llama","object":"model","owned_by":"vllm"}]}`,
		"/v1/completions": `{"object":"text_completion"}`,
		"/metrics": "vllm:iteration_tokens_total_count 7\nvllm:num_requests_running 0\n" +
			"vllm:num_requests_waiting 0\n",
	}
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		answer, ok := answers[r.URL.Path]
		if !ok {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = w.Write([]byte(answer)) // the client may have gone
	}))
	defer s.Close()
	code, out, text := hactl(t, "preset", "test", s.URL)
	for _, want := range []string{
		"answers like preset vllm",
		"ready (GET /health: 200",
		"7 steps",
		"canary    ok",
		"sleep     missing",
		"needed only for --instance-standby sleep",
	} {
		if code != exitOK || !strings.Contains(out, want) {
			t.Errorf("code %d, %q is not in\n%s%s", code, want, out, text)
		}
	}
	var found examined
	code, out, _ = hactl(t, "preset", "test", s.URL, "--preset", "vllm", "-o", "json")
	if code != exitOK ||
		json.Unmarshal([]byte(out), &found) != nil ||
		found.Preset != "vllm" ||
		len(found.Findings) != 7 {
		t.Errorf("code %d:\n%s", code, out)
	}
	code, out, text = hactl(t, "preset", "test", s.URL, "--preset", "sglang")
	if code != exitFailed || !strings.Contains(text, "preset vllm, not sglang") {
		t.Errorf("code %d:\n%s%s", code, out, text)
	}
	code, _, text = hactl(t, "preset", "test", "http://127.0.0.1:1")
	if code != exitFailed || !strings.Contains(text, "connection refused: check") {
		t.Errorf("code %d: %s", code, text)
	}
}

func TestPresetTest_PrintsTheLinesForAFleet(t *testing.T) {
	const description = `{"paths": {"/healthz": {"get": {}}, "/predict": {"post": {}}, "/jobs/{id}": {"get": {}}}}`
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/openapi.json" && r.URL.Path != "/" {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		_, _ = w.Write([]byte(description)) // the client may have gone
	}))
	defer s.Close()

	code, out, text := hactl(t, "preset", "test", s.URL)
	_, lines, _ := strings.Cut(out, "capitals:\n")
	const want = `models:
  NAME:
    preset: http
    command: COMMAND --port {port}
    health: /healthz
    paths: ["GET:/jobs/*", "POST:/predict"] # move those that may run twice to stateless
`
	if code != exitOK || lines != want {
		t.Fatalf("code %d:\n%s%s", code, out, text)
	}

	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "fleet.yaml"), []byte("hosts: a\n"+lines), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, out, text := hactl(t, "init", "--dir", dir, "--dry-run"); code != exitOK {
		t.Errorf("init refuses the lines:\n%s%s", out, text)
	}
}
