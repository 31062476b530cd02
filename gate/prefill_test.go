// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/resume"
)

func TestWarnings_DoNotAdviseWhatIsSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for mode, want := range map[resume.Mode]int{resume.Auto: 1, resume.Always: 0} {
			mux, w := http.NewServeMux(), newWorld(t)
			mux.HandleFunc(chatPath, func(w http.ResponseWriter, r *http.Request) {
				respond(w, r, "text/event-stream", textChunk+lastChunks)
			})
			w.serve(w.add("n1", mux), 7)
			entry := w.add("n2", nil, inferenceGroup, routed(mode))
			if _, _, err := tryAsk(t, entry, "POST", chatPath, `{"messages":[],"stream":true}`); err != nil {
				t.Fatal(err)
			}
			until(t, equals("requests", entry.gate.requests.Load, 0))
			_ = entry.awaitProbes(t.Context())
			if got := entry.gate.Warnings(); len(got) != want {
				t.Errorf("%s: warnings %q, want %d", mode, got, want)
			}
		}
	})
}
