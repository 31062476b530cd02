// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/signals"
)

var (
	vllmEnv   = flag.String("vllm-env", "", "Python environment with vLLM; empty: its tests are skipped")
	sglangEnv = flag.String("sglang-env", "", "Python environment with SGLang; empty: its tests are skipped")
)

// startTimeout bounds an import or a start of a Python server, with cold caches on a busy machine.
const startTimeout = 10 * time.Minute

// scriptedServer is a real Python server whose tokens come from testcluster/scripted.
type scriptedServer struct {
	name, title string // of the preset, and in the manual
	env         *string
	variables   []string
	// family is the last argument of make_model.py. It is empty for Qwen3.
	family string
	// modelFlag precedes the model's directory, and flags follow it.
	modelFlag []string
	flags     string
	// ownFaults are those besides signalFaults.
	ownFaults []serverFault
	// statusPaths are recorded before and after each fault.
	statusPaths []string
}

// serverFault is a way to lose the requests that a server is running.
type serverFault struct {
	name string
	// signal goes to the API server's process, or to the engine's.
	signal syscall.Signal
	engine bool
	// post and undo are the requests that start and end the fault: a path, and optionally a body.
	post, undo string
	// stalls is true if the server keeps the requests without finishing them.
	stalls bool
}

var signalFaults = []serverFault{
	{name: "sigterm", signal: syscall.SIGTERM},
	{name: "killed", signal: syscall.SIGKILL},
	{name: "engine-killed", signal: syscall.SIGKILL, engine: true},
	{name: "hung", signal: syscall.SIGSTOP, engine: true, stalls: true},
}

var scriptedVLLM = scriptedServer{
	name:  "vllm",
	title: "vLLM",
	env:   vllmEnv,
	variables: []string{
		"VLLM_SERVER_DEV_MODE=1", "VLLM_NO_USAGE_STATS=1", "VLLM_HOST_IP=127.0.0.1",
		"VLLM_WORKER_MULTIPROC_METHOD=fork",
	},
	// If the gates find the victim slow, holdAll puts eight times as many requests on the other
	// server. All must fit into a batch.
	flags: "--max-num-seqs 1024 --enforce-eager --reasoning-parser qwen3 --enable-auto-tool-choice " +
		"--tool-call-parser hermes",
	ownFaults: []serverFault{
		{name: "abort", post: "/abort_requests"},
		{name: "pause", post: "/pause", undo: "/resume"},
		{name: "sleep", post: "/sleep?level=1", undo: "/wake_up"},
		// After SIGTERM, the API server kills the engine while that aborts its requests. Here the
		// engine always wins.
		{name: "engine-sigterm", signal: syscall.SIGTERM, engine: true},
	},
	statusPaths: []string{
		"/health", "/health_generate", "/ping", "/version", "/load", "/is_sleeping", "/is_paused", "/v1/models",
		"/metrics",
	},
}

var scriptedSGLang = scriptedServer{
	name:      "sglang",
	title:     "SGLang",
	env:       sglangEnv,
	variables: []string{"SGLANG_USE_CPU_ENGINE=1", "TORCHDYNAMO_DISABLE=1"},
	modelFlag: []string{"--model-path"},
	flags: "--load-format dummy --device cpu --attention-backend torch_native --sampling-backend pytorch " +
		"--disable-overlap-schedule " +
		"--dtype float32 --context-length 8192 --max-total-tokens 524288 --sleep-on-idle --enable-metrics " +
		"--reasoning-parser qwen3 --tool-call-parser qwen " +
		"--admin-api-key " + adminKey,
	ownFaults: []serverFault{
		{name: "abort", post: `/abort_request {"abort_all": true}`},
		{name: "pause", post: "/pause_generation", undo: "/continue_generation"},
		// This must precede a sleep. The release of memory that follows it needs a GPU.
		{name: "retract", stalls: true, post: `/pause_generation {"mode": "retract"}`, undo: "/continue_generation"},
	},
	statusPaths: []string{
		"/health", "/health_generate", "/ready", "/model_info", "/get_model_info", "/v1/loads", "/v1/models",
		"/metrics",
	},
}

// serverPort is where each host's model server listens.
const serverPort = "8000"

// adminKey lets a test pause SGLang.
const adminKey = "test-admin-key"

// prepare writes the model and starts the fork server. It returns the server's version, and a
// command that starts one on 127.0.0.1.
func (s scriptedServer) prepare(t *testing.T) (version string, command []string) {
	if *s.env == "" || *nodejsPath == "" {
		t.Skipf("it needs %s and the SDKs: use make test-%s", s.title, s.name)
	}
	rig, err := filepath.Abs("../scripted")
	if err != nil {
		t.Fatal(err)
	}
	dir, python := t.TempDir(), filepath.Join(*s.env, "bin/python")
	model, socket, program := filepath.Join(dir, "model"), filepath.Join(dir, "socket"), filepath.Join(dir, s.name)
	env := append([]string{
		"PYTHONPATH=" + rig, "PYTHONDONTWRITEBYTECODE=", "PYTHONWARNINGS=ignore", "HOME=" + dir, "TMPDIR=" + dir,
		"HF_HUB_OFFLINE=1", "DO_NOT_TRACK=1", "TOKENIZERS_PARALLELISM=false", "OMP_NUM_THREADS=1", "MKL_NUM_THREADS=1",
		"OPENBLAS_NUM_THREADS=1",
	}, s.variables...)
	runPython := func(args ...string) string {
		r := runProgram(t, env, python, args...)
		if r.code != 0 {
			t.Fatal(r)
		}
		return strings.TrimSpace(r.stdout)
	}
	runPython(rig+"/make_model.py", model, cmp.Or(s.family, "{}"))
	version = runPython("-c", "import importlib.metadata as m; print(m.version('"+s.name+"'))")
	forks := start(t, proc.Spec{
		Name: "fork server",
		Path: python,
		Env:  env,
		Args: []string{rig + "/forkserver.py", "listen", socket, "scripted_" + s.name + ".launch"},
	})
	eventuallyWithin(t, startTimeout, "the import of "+s.title, func() error {
		if !forks.Running() {
			t.Fatal(forks.Tail())
		} else if !strings.Contains(forks.Tail(), "listening") {
			return errors.New(forks.Tail())
		}
		return nil
	})
	standIn := fmt.Sprintf("#!/bin/sh\nexec '%s' -S '%s/forkserver.py' run '%s' \"$@\"\n", python, rig, socket)
	if err := os.WriteFile(program, []byte(standIn), 0o700); err != nil {
		t.Fatal(err)
	}
	return version, slices.Concat([]string{program, "serve"}, s.modelFlag,
		[]string{model, "--served-model-name", realModel, "--host", "127.0.0.1", "--port", serverPort},
		strings.Fields(s.flags))
}

// scriptedHost is the address of a scripted server, and the directory through which a test steers
// it.
type scriptedHost struct{ address, dir string }

func (h scriptedHost) url() string { return "http://" + h.address + ":" + serverPort }

func (h scriptedHost) environment() []string { return []string{"SCRIPT_DIR=" + h.dir} }

// hold makes the engine pause requests at their cuts, until release.
func (h scriptedHost) hold(t *testing.T) {
	t.Helper()
	for _, name := range []string{"held", "hold"} {
		if err := os.WriteFile(filepath.Join(h.dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func (h scriptedHost) release() { _ = os.Remove(filepath.Join(h.dir, "hold")) } // it may be released already

// held returns the engine's pid by the tags of the requests that have reached their cuts.
func (h scriptedHost) held() map[string]int {
	text, _ := os.ReadFile(filepath.Join(h.dir, "held")) // no file, no requests
	held := map[string]int{}
	for line := range strings.Lines(string(text)) {
		var tag string
		var pid int
		if _, err := fmt.Sscanf(line, "%s %d\n", &tag, &pid); err == nil {
			held[tag] = pid
		}
	}
	return held
}

// inject starts a fault. The server must hold a request.
func (h scriptedHost) inject(t *testing.T, f serverFault) {
	t.Helper()
	switch {
	case f.post != "":
		if err := h.post(t, f.post); err != nil {
			t.Fatal(err)
		}
	case f.engine:
		for _, pid := range h.held() {
			signals.Send(t, pid, f.signal)
			break
		}
	case f.signal != 0:
		signals.Send(t, h.pid(t), f.signal)
	}
}

// pid is that of the API server that started last.
func (h scriptedHost) pid(t *testing.T) int {
	t.Helper()
	text, readErr := os.ReadFile(filepath.Join(h.dir, "pid"))
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(errors.Join(readErr, err))
	}
	return pid
}

func (h scriptedHost) post(t *testing.T, request string) error {
	if request == "" {
		return nil
	}
	path, body, _ := strings.Cut(request, " ")
	return expectOK(t.Context(), http.MethodPost, h.url()+path, cmp.Or(body, "{}"))
}
