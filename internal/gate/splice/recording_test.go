// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/testutil/exhaustive"
)

// The recordings are of llama-server b9222 and Ollama 0.24.0 with a scripted model named m (see
// gguf.Scripted), and of vLLM 0.36.0 and SGLang 1.0.1 with the scripts of make test-vllm and make
// test-sglang. A change to a continuation request needs new ones: run TestCutAnywhere exhaustively
// with one of these flags. It keeps the responses that it still needs.
var recordFrom = map[string]*string{
	"llamacpp": flag.String("record-llamacpp", "", "`URL` of a llama-server to record"),
	"ollama":   flag.String("record-ollama", "", "`URL` of an Ollama to record"),
	"vllm":     flag.String("record-vllm", "", "`URL` of a vLLM to record"),
	"sglang":   flag.String("record-sglang", "", "`URL` of an SGLang to record"),
}

// unknownField is one that the recorded servers ignore.
const unknownField = `,"future_option":1`

type recordedResponse struct {
	Status int
	Body   string
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// recorded returns a server that responds as the real one did to the same request. The name is
// that of the server, with an optional suffix after a hyphen.
func recorded(t testing.TB, name string) prefill.Post {
	t.Helper()
	server, _, _ := strings.Cut(name, "-")
	file, live := filepath.Join("testdata", name+".json.gz"), *recordFrom[server]
	responses, used := map[string]recordedResponse{}, map[string]recordedResponse{}
	if packed, err := os.ReadFile(file); err == nil || live == "" {
		if err := json.NewDecoder(must(gzip.NewReader(bytes.NewReader(packed)))).Decode(&responses); err != nil {
			t.Fatal(err)
		}
	}
	if live != "" {
		t.Cleanup(func() {
			if t.Failed() || !exhaustive.Enabled() {
				maps.Copy(used, responses)
			}
			var packed bytes.Buffer
			w := must(gzip.NewWriterLevel(&packed, gzip.BestCompression))
			err := errors.Join(json.NewEncoder(w).Encode(used), w.Close(), os.WriteFile(file, packed.Bytes(), 0o600))
			if err != nil {
				t.Error(err)
			}
		})
	}
	var mu sync.Mutex
	return func(path string, body []byte) (int, []byte, error) {
		key := path + " " + strings.Replace(string(body), unknownField, "", 1)
		mu.Lock()
		response, ok := responses[key]
		mu.Unlock()
		if !ok && live == "" {
			panic("no recording of " + key)
		}
		if !ok {
			req := must(http.NewRequestWithContext(t.Context(), http.MethodPost, live+path, bytes.NewReader(body)))
			req.Header.Set("Content-Type", "application/json")
			req.Close = true
			res := must(http.DefaultClient.Do(req))
			defer res.Body.Close()
			response = recordedResponse{res.StatusCode, string(must(io.ReadAll(res.Body)))}
		}
		mu.Lock()
		defer mu.Unlock()
		if first, ok := responses[key]; ok {
			response = first
		}
		responses[key], used[key] = response, response
		return response.Status, []byte(response.Body), nil
	}
}
