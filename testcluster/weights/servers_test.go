// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
)

var (
	weightsDir = flag.String("weights", "",
		"`directory` that install_weights.sh has filled; empty: use the recordings")
	llamaServer = flag.String("llama-server", "", "llama-server, which every run with -weights needs")
	ollamaPath  = flag.String("ollama", "", "Ollama; empty: it is not tested")
	vllmEnv     = flag.String("vllm-env", "", "Python environment with vLLM; empty: it is not tested")
	sglangEnv   = flag.String("sglang-env", "", "Python environment with SGLang; empty: it is not tested")
	all         = flag.Bool("all", false, "cut at every event and run every template, not a sample")
	record      = flag.Bool("record", false, "rewrite the recordings")
)

// The servers, by the names of their presets. They have fixed ports, so they need a network
// namespace.
const llamaCpp, ollama, vllm, sglang = "llamacpp", "ollama", "vllm", "sglang"

var ports = map[string]string{llamaCpp: "9001", ollama: "9002", vllm: "9003", sglang: "9004"}

const model = "real"

type object = map[string]any

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func encode(v any) string { return string(must(json.Marshal(v))) }

type response struct {
	Status            int
	ContentType, Body string
}

// post sends a request to a server.
type post func(path, body string) response

func isTested(name string) bool {
	return *weightsDir == "" ||
		*map[string]*string{llamaCpp: llamaServer, ollama: ollamaPath, vllm: vllmEnv, sglang: sglangEnv}[name] != ""
}

func send(method, url, body string, header ...string) (response, error) {
	req := must(http.NewRequest(method, url, strings.NewReader(body))) //nolint:noctx // the test has a timeout
	req.Header.Set("Content-Type", "application/json")
	req.Close = true
	if len(header) > 0 {
		req.Header.Set(header[0], header[1])
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return response{}, err
	}
	defer res.Body.Close()
	data, err := io.ReadAll(res.Body)
	return response{res.StatusCode, res.Header.Get("Content-Type"), string(data)}, err
}

// run starts a server, and returns when a path responds with 200. One request runs at a time,
// because batches would change the numerics.
func run(t *testing.T, port, healthPath string, spec proc.Spec) post {
	t.Helper()
	dir, url := t.TempDir(), "http://127.0.0.1:"+port
	spec.Env = append(spec.Env, "HOME="+dir, "TMPDIR="+dir, "OMP_NUM_THREADS=1", "MKL_NUM_THREADS=1",
		"OPENBLAS_NUM_THREADS=1")
	server := must(proc.Start(spec))
	t.Cleanup(func() {
		_ = server.Stop(10 * time.Second) // it may have exited
		_ = syscall.Kill(-server.Pid(), syscall.SIGKILL)
	})
	poll := time.Tick(100 * time.Millisecond)
	for {
		if res, _ := send(http.MethodGet, url+healthPath, ""); res.Status == http.StatusOK {
			break
		}
		select {
		case <-server.Exited():
			t.Fatalf("%s has exited:\n%s", spec.Path, server.Tail())
		case <-poll:
		}
	}
	var turn sync.Mutex
	return func(path, body string) response {
		// The gate gives up counting tokens after a while, so that must not wait for a generation.
		if path != "/tokenize" {
			turn.Lock()
			defer turn.Unlock()
		}
		res, err := send(http.MethodPost, url+path, body)
		if err != nil {
			t.Errorf("POST %s: %v\n%s", path, err, server.Tail())
			res.Status = http.StatusBadGateway
		}
		return res
	}
}

func startLlamaCpp(t *testing.T, port string, flags ...string) post {
	t.Helper()
	args := strings.Fields(
		"--alias " + model + " --threads 1 --ctx-size 1024 --parallel 1 --cache-ram 0 --offline --port " + port,
	)
	return run(t, port, "/health", proc.Spec{
		Path: *llamaServer,
		Args: append(append(args, "--model", filepath.Join(*weightsDir, "model.gguf")), flags...),
	})
}

// ollamaTemplate renders the same prompts as the model's own template.
const ollamaTemplate = `{{ $role := "" }}{{ range .Messages }}{{ if $role }}<|im_end|>
{{ end }}{{ $role = .Role }}<|im_start|>{{ .Role }}
{{ .Content }}{{ end }}{{ if ne $role "assistant" }}<|im_end|>
<|im_start|>assistant
{{ end }}`

func startOllama(t *testing.T) post {
	t.Helper()
	server := run(t, ports[ollama], "/", proc.Spec{
		Path: *ollamaPath,
		Args: []string{"serve"},
		Env:  []string{"OLLAMA_HOST=127.0.0.1:" + ports[ollama], "OLLAMA_KEEP_ALIVE=-1"},
	})
	file := must(os.ReadFile(filepath.Join(*weightsDir, "model.gguf")))
	digest := fmt.Sprintf("sha256:%x", sha256.Sum256(file))
	server("/api/blobs/"+digest, string(file))
	res := server("/api/create", encode(object{
		"model":      model,
		"files":      object{"model.gguf": digest},
		"template":   ollamaTemplate,
		"parameters": object{"num_thread": 1, "num_ctx": 1024, "repeat_penalty": 1},
		"stream":     false,
	}))
	if res.Status != http.StatusOK {
		t.Fatal(res)
	}
	return server
}

func pythonEnv(more ...string) []string {
	return append(
		more,
		"PYTHONPATH="+must(filepath.Abs("../scripted")),
		"PYTHONDONTWRITEBYTECODE=",
		"PYTHONWARNINGS=ignore",
		"HF_HUB_OFFLINE=1",
		"DO_NOT_TRACK=1",
		"TOKENIZERS_PARALLELISM=false",
	)
}

// startVLLM needs the llama-server, which computes its tokens.
func startVLLM(t *testing.T) post {
	t.Helper()
	const flags = "--max-model-len 1024 --trust-request-chat-template --tool-call-parser hermes"
	source := filepath.Join(*weightsDir, "source")
	return launchVLLM(t, ports[vllm], source, flags, "SCRIPT_MODEL_URL=http://127.0.0.1:"+ports[llamaCpp])
}

// launchVLLM takes the model's directory, further flags and an environment variable.
func launchVLLM(t *testing.T, port, dir, flags, variable string) post {
	t.Helper()
	spec := pythonServer(vllm, variable)
	spec.Args = append(spec.Args, serveArguments(vllm, port, dir, flags)...)
	return run(t, port, "/health", spec)
}

func startSGLang(t *testing.T) post {
	t.Helper()
	source := filepath.Join(*weightsDir, "source")
	return launchSGLang(t, ports[sglang], source, "--context-length 1024", "SGLANG_PLUGINS=none")
}

// launchSGLang has the parameters of launchVLLM.
func launchSGLang(t *testing.T, port, dir, flags, variable string) post {
	t.Helper()
	spec := pythonServer(sglang, variable)
	spec.Args = append(spec.Args, serveArguments(sglang, port, dir, flags)...)
	return run(t, port, "/ready", spec)
}

// pythonServer returns the command of vLLM or SGLang, with one more environment variable.
func pythonServer(name, variable string) proc.Spec {
	args := []string{"-c", "from scripted_" + name + ".launch import main; main()"}
	if name == vllm {
		env := pythonEnv(variable, "VLLM_NO_USAGE_STATS=1", "VLLM_HOST_IP=127.0.0.1",
			"VLLM_WORKER_MULTIPROC_METHOD=fork")
		return proc.Spec{Path: filepath.Join(*vllmEnv, "bin/python"), Args: args, Env: env}
	}
	env := pythonEnv(variable, "SGLANG_USE_CPU_ENGINE=1", "TORCHDYNAMO_DISABLE=1")
	return proc.Spec{Path: filepath.Join(*sglangEnv, "bin/python"), Args: args, Env: env}
}

// serveArguments returns the arguments with which that command serves a model.
func serveArguments(name, port, dir, flags string) []string {
	flags += " --served-model-name " + model + " --host 127.0.0.1 --port " + port
	if name == vllm {
		return append([]string{"serve", dir}, strings.Fields(flags+" --enforce-eager --enable-auto-tool-choice")...)
	}
	flags += " --device cpu --dtype float32 --attention-backend torch_native --sampling-backend pytorch" +
		" --disable-overlap-schedule --max-total-tokens 16384 --sleep-on-idle"
	return append([]string{"serve", "--model-path", dir}, strings.Fields(flags)...)
}

// server is a real model server, or its recording.
type server struct {
	name string
	// own reaches it, and reference a llama-server with the same tokenizer.
	own, reference post
}

// open returns the server of a preset, with the real model.
func open(t *testing.T, name string) server {
	t.Helper()
	return remembered(t, name, func() server {
		reference := startLlamaCpp(t, ports[llamaCpp])
		own := map[string]func(*testing.T) post{
			llamaCpp: func(*testing.T) post { return reference },
			ollama:   startOllama,
			vllm:     startVLLM,
			sglang:   startSGLang,
		}[name](t)
		return server{own: own, reference: reference}
	})
}

// remembered returns a server that responds to equal requests equally. It is the recording with that
// name, or with -weights the result of start.
func remembered(t *testing.T, name string, start func() server) server {
	t.Helper()
	file, responses := filepath.Join("testdata", name+".json.gz"), map[string]response{}
	var own, reference post
	if *weightsDir == "" {
		err := json.NewDecoder(must(gzip.NewReader(bytes.NewReader(must(os.ReadFile(file)))))).Decode(&responses)
		if err != nil {
			t.Fatal(err)
		}
		own = func(path, body string) response {
			t.Errorf("no recording of %s %s: run make test-weights RECORD=1", path, body)
			return response{Status: http.StatusNotFound}
		}
		reference = own
	} else {
		started := start()
		own, reference = started.own, started.reference
	}
	if *record {
		t.Cleanup(func() {
			var packed bytes.Buffer
			w := must(gzip.NewWriterLevel(&packed, gzip.BestCompression))
			err := errors.Join(json.NewEncoder(w).Encode(responses), w.Close(),
				os.WriteFile(file, packed.Bytes(), 0o600))
			if err != nil {
				t.Error(err)
			}
		})
	}
	var mu sync.Mutex
	return server{name, remembering(&mu, responses, "", own), remembering(&mu, responses, "reference", reference)}
}

// remembering keeps the responses of ask under keys with a prefix. mu guards them.
func remembering(mu *sync.Mutex, responses map[string]response, prefix string, ask post) post {
	return func(path, body string) response {
		key := prefix + path + " " + body
		mu.Lock()
		res, known := responses[key]
		mu.Unlock()
		if known {
			return res
		}

		res = ask(path, body)
		mu.Lock()
		defer mu.Unlock()
		if _, known := responses[key]; !known { // an equal request may have been faster
			responses[key] = res
		}
		return responses[key]
	}
}
