// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/hastate/hastate/internal/servers/prefill"
)

// The recordings are of llama-server b9222 and Ollama 0.24.0 with a scripted model named m (see
// gguf.Scripted). A change to a continuation request needs new ones.
var recordFrom = map[string]*string{
	"llamacpp": flag.String("record-llamacpp", "", "`URL` of a llama-server to record"),
	"ollama":   flag.String("record-ollama", "", "`URL` of an Ollama to record"),
}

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

// recorded returns a server that responds as the real one did to the same request.
func recorded(t testing.TB, server string) prefill.Post {
	t.Helper()
	file, live, responses := filepath.Join("testdata", server+".json.gz"), *recordFrom[server], map[string]recordedResponse{}
	if live != "" {
		t.Cleanup(func() {
			var packed bytes.Buffer
			w := gzip.NewWriter(&packed)
			if err := errors.Join(json.NewEncoder(w).Encode(responses), w.Close(), os.WriteFile(file, packed.Bytes(), 0o600)); err != nil {
				t.Error(err)
			}
		})
	} else if err := json.NewDecoder(must(gzip.NewReader(bytes.NewReader(must(os.ReadFile(file)))))).Decode(&responses); err != nil {
		t.Fatal(err)
	}
	return func(path string, body []byte) (int, []byte, error) {
		key := path + " " + string(body)
		if _, ok := responses[key]; !ok && live == "" {
			panic("no recording of " + key)
		} else if !ok {
			req := must(http.NewRequestWithContext(t.Context(), http.MethodPost, live+path, bytes.NewReader(body)))
			req.Close = true
			res := must(http.DefaultClient.Do(req))
			defer res.Body.Close()
			responses[key] = recordedResponse{res.StatusCode, string(must(io.ReadAll(res.Body)))}
		}
		return responses[key].Status, []byte(responses[key].Body), nil
	}
}
