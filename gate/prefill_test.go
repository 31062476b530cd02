// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"net/http"
	"testing"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/servers/prefill"
)

func TestWarnings_DoNotAdviseWhatIsSet(t *testing.T) {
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
		entry.gate.prefills.running.Wait()
		if got := entry.gate.Warnings(); len(got) != want {
			t.Errorf("%s: warnings %q, want %d", mode, got, want)
		}
	}
}

// While a probe is renewed, streams can use the old result.
func TestPrefillProbes_KeepTheExpiredResult(t *testing.T) {
	probes, want := &prefillProbes{byKey: map[prefillKey]*prefillProbe{}}, prefill.Support{Text: true}
	defer probes.close()
	start := func() *prefillProbe {
		return probes.start(prefillKey{}, 0, func() sideChannel { return sideChannel{} }, func(context.Context, sideChannel) (prefill.Support, error) { return want, nil })
	}
	first := start()
	<-first.done
	if second := start(); second == first || first.expired.Text || second.expired != want {
		t.Errorf("the probes have %+v and %+v", first.expired, second.expired)
	}
}
