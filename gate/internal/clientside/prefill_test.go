// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/gatetest"
	"github.com/hastate/hastate/gate/resume"
)

func TestWarnings_DoNotAdviseWhatIsSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for mode, want := range map[resume.Mode]int{resume.Auto: 1, resume.Always: 0} {
			mux, w := http.NewServeMux(), gatetest.NewWorld(t)
			mux.HandleFunc(gatetest.ChatPath, func(w http.ResponseWriter, r *http.Request) {
				gatetest.Respond(w, r, "text/event-stream", gatetest.TextChunk+gatetest.LastChunks)
			})
			w.Serve(w.Add("n1", mux), 7)
			entry := w.Add("n2", nil, gatetest.InferenceGroup, gatetest.WithResume(mode))
			_, _, err := gatetest.TryAsk(t, entry, "POST", gatetest.ChatPath, `{"messages":[],"stream":true}`)
			if err != nil {
				t.Fatal(err)
			}
			gatetest.Until(t, gatetest.Equals("requests", entry.Requests, 0))
			entry.ClientSide.AwaitPrefillProbes()
			if got := entry.Gate.Warnings(); len(got) != want {
				t.Errorf("%s: warnings %q, want %d", mode, got, want)
			}
		}
	})
}
