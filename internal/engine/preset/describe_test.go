// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// describe returns what a preset makes of a server's responses, by path.
func describe(t *testing.T, kind string, responses map[string]string, earlier []Description) []Description {
	t.Helper()
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if responses[r.URL.Path] == "" {
			w.WriteHeader(http.StatusNotFound)
		}
		fmt.Fprint(w, responses[r.URL.Path])
	}))
	defer web.Close()
	server, err := Open(kind, Config{Target: web.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	models, err := server.(Describer).Describe(t.Context(), earlier)
	if err != nil || len(models) != 1 {
		t.Fatalf("%s: got %+v, %v", kind, models, err)
	}
	return models
}

func TestDescribe_Source(t *testing.T) {
	responses := map[string]string{
		"/models":         `{"data": [{"id": "chat"}]}`,
		"/props":          `{"model_path": "/srv/llamacpp"}`,
		"/v1/models":      `{"data": [{"id": "chat", "root": "/srv/vllm"}, {"id": "adapter", "root": "/srv/lora"}]}`,
		"/get_model_info": `{"model_path": "/srv/sglang"}`,
	}
	for _, kind := range []string{"llamacpp", "vllm", "sglang"} {
		if got := describe(t, kind, responses, nil)[0]; got != (Description{Source: "/srv/" + kind}) {
			t.Errorf("%s: got %+v", kind, got)
		}
	}
}

func TestDescribe_OllamaIgnoresItsStoresPath(t *testing.T) {
	blob := strings.Repeat("8d", 32)
	store := func(name, parameters string) map[string]string {
		return map[string]string{
			"/api/tags": fmt.Sprintf(`{"models": [{"name": "chat:latest", "digest": %q}]}`, name),
			"/api/show": fmt.Sprintf(`{"modelfile": "# FROM chat\nFROM /%s/blobs/sha256-%s\n", "parameters": %q}`,
				name, blob, parameters),
		}
	}
	first := describe(t, "ollama", store("a", "top_k 3\ntemperature 0"), nil)
	second := describe(t, "ollama", store("b", "temperature 0\ntop_k 3"), first)[0]
	if second.Source != "chat" || second.Digest != "sha256:b" || second.Blobs != blob ||
		second.Facts != first[0].Facts {
		t.Errorf("got %+v and %+v", first, second)
	}

	const want = "temperature 0 top_k 3"
	smallHost := describe(t, "ollama", store("c", "top_k    3\nnum_gpu    20\ntemperature    0"), nil)[0]
	if second.Parameters != want || smallHost.Parameters != want {
		t.Errorf("the parameters are %q and %q, want %q", second.Parameters, smallHost.Parameters, want)
	}
}
