// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
)

func TestResume_CompletesUsage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		finish := strings.TrimSuffix(lastChunks, "data: [DONE]\n\n")
		for status, want := range map[int]string{
			http.StatusOK:         `{"completion_tokens":2,"prompt_tokens":31,"total_tokens":33}`,
			http.StatusBadRequest: `{"completion_tokens":2,"prompt_tokens":0,"total_tokens":2}`,
		} {
			w, mux := newWorld(t), http.NewServeMux()
			mux.HandleFunc(chatPath, func(w http.ResponseWriter, r *http.Request) {
				if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), `"max_tokens":1,`) {
					respond(w, r, "text/event-stream", textChunk+textChunk+finish)
					panic(http.ErrAbortHandler)
				} else if status != http.StatusOK {
					w.WriteHeader(status)
					return
				}
				respond(w, r, "text/event-stream", textChunk+finish+`data: {"choices":[],"usage":{"prompt_tokens":31}}`+"\n\ndata: [DONE]\n\n")
			})
			w.serve(w.add("n1", mux), 7)
			_, got := ask(t, w.add("n2", nil, inferenceGroup), "POST", chatPath, completion(chatPath, `,"stream_options":{"include_usage":true}`))
			if strings.Count(got, " word") != 2 || !strings.HasSuffix(got, `"choices":[],"usage":`+want+"}\n\ndata: [DONE]\n\n") {
				t.Errorf("the count got status %d: %s", status, got)
			}
		}
	})
}
