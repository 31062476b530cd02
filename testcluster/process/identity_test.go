// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// identityScene starts one kind of real server on two hosts.
type identityScene struct {
	// model has the keys of fleet.yaml that both hosts share.
	model object
	// install gives a host its own copy of the weights, and returns its keys. tuned asks for a fine-tune
	// of the same size.
	install func(t *testing.T, host int, tuned bool) object
}

// TestIdentity gives two hosts equal weights, with other paths and file times, and then a fine-tune.
func TestIdentity(t *testing.T) {
	if *weightsDir == "" || *llamaServerPath == "" || *ollamaPath == "" || *vllmEnv == "" {
		t.Skip("it needs llama.cpp, Ollama, vLLM and a real model: use make test-identity")
	}
	for name, scene := range map[string]identityScene{
		"llamacpp": {object{"preset": "llamacpp"}, installForLlamaCpp},
		"ollama":   {object{"preset": "ollama", "model": realModel + ":" + realTag}, installForOllama},
		"vllm":     {object{"preset": "vllm"}, installForVLLM},
	} {
		t.Run(name+"/equal", scene.equal)
		t.Run(name+"/tuned", scene.tuned)
	}
}

// start returns a ready fleet, and the fingerprints that its two nodes have taken.
func (s identityScene) start(t *testing.T, tuned bool) (_ *upFleet, fingerprints []string) {
	keys := []object{s.install(t, 0, false), s.install(t, 1, tuned)}
	s.model["command"] = keys[0]["command"]
	f := startUpFleet(t, s.model, func(host int) object { return keys[host] })
	f.await(t, "the identities of both servers", func() error {
		fingerprints = f.fingerprints()
		if len(fingerprints) != len(f.hosts) {
			return fmt.Errorf("there are %q", fingerprints)
		}
		return nil
	})
	t.Logf("fingerprints: %q", fingerprints)
	return f, fingerprints
}

func (s identityScene) equal(t *testing.T) {
	const tuned = false
	f, fingerprints := s.start(t, tuned)
	if fingerprints[0] != fingerprints[1] {
		t.Fatal("equal weights have different fingerprints")
	}
	f.awaitBoth(t, func() (string, error) { return f.askForToken(t) })
	if status := f.status(
		t,
	); strings.Contains(status, "other weights") ||
		strings.Contains(status, "gets no requests") {
		t.Errorf("status calls equal weights different:\n%s", status)
	}
}

func (s identityScene) tuned(t *testing.T) {
	const tuned = true
	f, _ := s.start(t, tuned)
	f.await(t, "status to name the difference", func() error {
		if status := f.status(t); !strings.Contains(status, "other weights") {
			return errors.New(status)
		}
		return nil
	})
	answered := map[string]int{}
	for range 24 {
		host, err := f.askForToken(t)
		if err != nil {
			t.Fatal(err)
		}
		answered[host]++
	}
	if len(answered) != 1 {
		t.Errorf("both weights have answered: %v", answered)
	}
}

// askForToken returns the host that has answered a new conversation.
func (f *upFleet) askForToken(t *testing.T) (host string, _ error) {
	body := fmt.Sprintf(`{"model": %q, "max_tokens": 1, "messages": [{"role": "user", "content": %q}]}`,
		realModel, rand.Text())
	res, err := f.request(within(t), http.MethodPost, "/v1/chat/completions", body)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	_, err = io.Copy(io.Discard, res.Body)
	return servingHost(res), err
}

// fingerprints returns those in the nodes' logs, the last one of each.
func (f *upFleet) fingerprints() (all []string) {
	logs, _ := filepath.Glob(filepath.Join(f.dir, "logs", "*"))
	for _, file := range logs {
		text, _ := os.ReadFile(file) // a log may not have begun
		if found := fingerprintInLog.FindAllStringSubmatch(string(text), -1); found != nil {
			all = append(all, found[len(found)-1][1])
		}
	}
	return all
}

var fingerprintInLog = regexp.MustCompile(`identified the model server's weights.*?(\w+:[0-9a-f]{24})`)

// copyWeights writes a file with a time that depends on the host. A tuned copy has other values in a part
// of its tensors.
func copyWeights(t *testing.T, from, to string, host int, tuned bool) {
	data, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	if tuned {
		// The lowest bit of a 16-bit number is in its mantissa, and no scale or weight of a GGUF block
		// changes much with it.
		const tunedBytes = 2 << 20
		for i := len(data) - 2*tunedBytes; i < len(data)-tunedBytes; i += 2 {
			data[i] ^= 1
		}
	}
	written := time.Now().AddDate(0, -host, 0)
	err = errors.Join(
		os.MkdirAll(filepath.Dir(to), 0o750),
		os.WriteFile(to, data, 0o600),
		os.Chtimes(to, written, written),
	)
	if err != nil {
		t.Fatal(err)
	}
}

func installForLlamaCpp(t *testing.T, host int, tuned bool) object {
	file := filepath.Join(t.TempDir(), "model.gguf")
	copyWeights(t, filepath.Join(*weightsDir, "model.gguf"), file, host, tuned)
	return object{
		"command": []string{*llamaServerPath, "-m", file, "--threads", "1", "-c", "512", "--metrics", "--offline"},
	}
}

// installForOllama creates the model in each store. Its digest then covers the store's path.
func installForOllama(t *testing.T, host int, tuned bool) object {
	file := filepath.Join(t.TempDir(), "model.gguf")
	copyWeights(t, filepath.Join(*weightsDir, "model.gguf"), file, host, tuned)
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	store := t.TempDir()
	t.Logf("Ollama's digest: %s", createModel(t, store, data))
	return object{
		"command": []string{*ollamaPath, "serve"},
		"env":     object{"OLLAMA_MODELS": store, "HOME": store, "OLLAMA_NO_CLOUD": "1"},
	}
}

// installForVLLM gives one host a directory with a stray file, and the other a download in the hub's cache.
func installForVLLM(t *testing.T, host int, tuned bool) object {
	home := t.TempDir()
	dir := filepath.Join(home, "models", "chat")
	source := dir
	extra := filepath.Join(dir, "training_args.bin")
	commit := strings.Repeat("c0ffee12", 5)
	if host == 1 {
		repository := filepath.Join(home, ".cache/huggingface/hub/models--example--chat")
		dir = filepath.Join(repository, "snapshots", commit)
		source = "example/chat"
		extra = filepath.Join(repository, "refs", "main")
	}

	original := filepath.Join(*weightsDir, "source")
	rig, err := filepath.Abs("../scripted")
	err = errors.Join(err, os.CopyFS(dir, os.DirFS(original)),
		os.MkdirAll(filepath.Dir(extra), 0o750), os.WriteFile(extra, []byte(commit), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	const file = "model.safetensors"
	copyWeights(t, filepath.Join(original, file), filepath.Join(dir, file), host, tuned)

	program := filepath.Join(home, "vllm")
	script := fmt.Sprintf("#!%s/bin/python\nfrom scripted_vllm.launch import main\nmain()\n", *vllmEnv)
	if err := os.WriteFile(program, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	return object{
		"command": []string{program, "serve", source, "--enforce-eager", "--max-model-len", "512"},
		"env": object{
			"HOME": home, "HF_HUB_CACHE": filepath.Join(home, ".cache/huggingface/hub"), "HF_HUB_OFFLINE": "1",
			"PYTHONPATH": rig, "PYTHONWARNINGS": "ignore", "OMP_NUM_THREADS": "1", "VLLM_NO_USAGE_STATS": "1",
			"VLLM_HOST_IP": "127.0.0.1", "VLLM_WORKER_MULTIPROC_METHOD": "fork",
		},
	}
}
