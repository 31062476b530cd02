// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/testutil/gguf"
)

// TestLlamaAdapter has llama-server list a model and the same model with a LoRA adapter.
func TestLlamaAdapter(t *testing.T) {
	if *llamaServerPath == "" {
		t.Skip("it needs llama.cpp: use make test-llamacpp")
	}
	dir, api := t.TempDir(), addresses(t, 1)[0]
	model, adapter, presets := filepath.Join(dir,
		"tiny.gguf"), filepath.Join(dir, "adapter.gguf"), filepath.Join(dir, "presets.ini")
	ini := fmt.Sprintf(
		"[base]\nmodel = %[1]s\n[tuned]\nmodel = %[1]s\nlora = %[2]s\n[unnamed]\nmodel = %[1]s\nlora = %[2]s\n",
		model, adapter,
	)
	err := errors.Join(os.WriteFile(model, gguf.Tiny(1), 0o600), os.WriteFile(adapter, gguf.Adapter(1), 0o600),
		os.WriteFile(presets, []byte(ini), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(api)
	f := initFleet(t, hactlPath, 1, fmt.Sprintf("{chat: {preset: llamacpp, model: base, names: [base, tuned, gpt-4o], "+
		"command: [%q, --models-preset, %q, --port, %q, --threads, '1', --ctx-size, '512', --metrics, --offline]}}",
		*llamaServerPath, presets, port))
	f.startNodes(t, hanodePath, "HOME="+dir)
	gates := f.bothGates(t)
	f.expectModels(
		t,
		gates,
		api,
		map[string]string{"base": "base", "tuned": "tuned", "unnamed": "unnamed", "gpt-4o": "base"},
		"base",
		"tuned",
	)
}

// TestOllamaModels has one Ollama with two models, and gives it a third while it runs.
func TestOllamaModels(t *testing.T) {
	if *ollamaPath == "" {
		t.Skip("it needs Ollama: use make test-ollama")
	}
	store, api := t.TempDir(), addresses(t, 1)[0]
	const first, second, later = realModel + ":" + realTag, realModel + ":v2", realModel + ":v3"
	createModel(t, store, gguf.Tiny(1))
	other := t.TempDir()
	createModel(t, other, gguf.Tiny(2))
	manifests := "manifests/registry.ollama.ai/library/" + realModel
	err := errors.Join(
		os.Rename(filepath.Join(other, manifests, realTag), filepath.Join(store, manifests, "v2")),
		moveBlobs(other, store),
	)
	if err != nil {
		t.Fatal(err)
	}
	f := initFleet(
		t,
		hactlPath,
		1,
		fmt.Sprintf(
			"{chat: {preset: ollama, model: %q, names: ['%s*', gpt-4o], target: 'http://%s', command: [%q, serve]}}",
			first, realModel, api, *ollamaPath,
		),
	)
	f.startNodes(t, hanodePath, append(environment(store), "OLLAMA_HOST="+api)...)
	gates := f.bothGates(t)
	f.expectModels(
		t,
		gates,
		api,
		map[string]string{first: first, second: second, "gpt-4o": first, realModel + ":none": first},
		first,
		second,
	)
	err = expectOK(t.Context(), http.MethodPost, "http://"+api+"/api/copy",
		fmt.Sprintf(`{"source":%q,"destination":%q}`, second, later))
	if err != nil {
		t.Fatal(err)
	}
	f.expectModels(t, gates, api, map[string]string{later: later}, first, later)
}

// moveBlobs moves the files of an Ollama's models to another's store.
func moveBlobs(from, to string) error {
	blobs, err := os.ReadDir(filepath.Join(from, "blobs"))
	for _, blob := range blobs {
		err = errors.Join(err,
			os.Rename(filepath.Join(from, "blobs", blob.Name()), filepath.Join(to, "blobs", blob.Name())))
	}
	return err
}

// bothGates waits for a primary, and returns the URLs of the first host's gate and of an
// application gate.
func (f localFleet) bothGates(t *testing.T) []string {
	eventuallyWithin(t, 3*patience, "a primary", func() error {
		return expectOK(t.Context(), http.MethodGet, "http://"+f.at[0]+":7102/primary", "")
	})
	return []string{"https://" + f.at[0] + ":8443", f.startAppGate(t, hanodePath)}
}

// expectModels checks that each name gets from the gates what its model writes when the server at
// api is asked directly. The models a and b must write different texts.
func (f localFleet) expectModels(t *testing.T, gates []string, api string, modelByName map[string]string, a, b string) {
	complete := func(url, model string) string {
		res, err := f.send(t, http.MethodPost, url+"/v1/completions",
			fmt.Sprintf(`{"model":%q,"prompt":"Once upon a time","max_tokens":12,"temperature":0}`, model))
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		body := readAll(res.Body)
		if got := gjson.Get(body, "model").Str; got != model {
			t.Errorf("%s: the response for %s names %s", url, model, got)
		}
		return gjson.Get(body, "choices.0.text").Str
	}
	if text := complete("http://"+api, a); text == complete("http://"+api, b) {
		t.Fatalf("%s and %s both write %q", a, b, text)
	}
	for name, model := range modelByName {
		want := complete("http://"+api, model)
		t.Logf("%s: %q", name, want)
		for _, gate := range gates {
			if got := complete(gate, name); got != want {
				t.Errorf("%s: %s wrote %q, and %s writes %q", gate, name, got, model, want)
			}
		}
	}
}
