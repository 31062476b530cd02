// SPDX-License-Identifier: Apache-2.0

package prefill

import (
	"net/http"
	"slices"
	"testing"

	"github.com/hastate/hastate/internal/engine/kinds"
)

func TestRenderOnly_OnlyOllamaGetsAChatRequest(t *testing.T) {
	for kind, want := range map[string]bool{"ollama": true, "openai": false, "http": false, "": false} {
		var paths []string
		post := func(path string, _ []byte) (int, []byte, error) {
			paths = append(paths, path)
			return http.StatusNotFound, nil, nil
		}
		_, err := Probe(RenderOnly(post, kinds.Of(kind)), "{}")
		if err != nil || slices.Contains(paths, "/api/chat") != want {
			t.Errorf("%q got %q: %v", kind, paths, err)
		}
	}
}
