// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// Only what a model has worked for shows that it works, whichever way the answer takes.
func TestPulse(t *testing.T) {
	server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		text, _ := io.ReadAll(r.Body)
		code, _ := strconv.Atoi(r.Header.Get("Code"))
		w.WriteHeader(code)
		_, _ = w.Write(text)
	})
	long := strings.Repeat("word ", 10_000)
	gatetest.TwoSteps(t, server, func(t *testing.T, primary, entry *gatetest.Node) {
		t.Helper()
		for _, c := range []struct {
			method, path, text string
			code               int
			shows              bool
		}{
			{"POST", "/api/generate", `{"response":"a"}`, 200, true},
			{"POST", "/v1/chat/completions", long, 200, true},
			{"POST", "/v1/chat/completions?a=/b", "data: {}\n\n", 200, true},
			{"GET", "/api/generate", "a", 200, false},
			{"POST", "/api/show", "a", 200, false},
			{"POST", "/api/show", long, 200, false},
			{"POST", "/api/generate", "a", 404, false},
			{"POST", "/api/generate", long, 503, false},
			{"POST", "/api/generate", "", 200, false},
			{"POST", "/api/generate", `{"error":"timeout"}`, 200, false},
			{"POST", "/api/generate", `{"model":"a","response":"","done":true,"done_reason":"load"}`, 200, false},
			{"POST", "/v1/completions", ": ping\n\n", 200, false},
		} {
			for i := range 3 { // the first may find no free connection
				before := primary.Gate.Work("default").Output
				res, text := gatetest.Ask(t, entry, c.method, c.path, c.text, "Code", strconv.Itoa(c.code))
				if res.StatusCode != c.code || text != c.text {
					t.Fatalf("%s %s: %s, %d bytes", c.method, c.path, res.Status, len(text))
				}
				if after := primary.Gate.Work("default").Output; after > before != c.shows {
					t.Errorf("%s %s, %d, %.20q, time %d: shows that it works: %v",
						c.method, c.path, c.code, c.text, i+1, !c.shows)
				}
			}
		}
	})
}

func TestPulse_ASlowRejectionIsWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			wait.Elapse(6 * time.Second)
			w.WriteHeader(http.StatusUnprocessableEntity)
		}))
		w.Serve(n1, 7)
		gatetest.Ask(t, n1, http.MethodPost, "/v1/audio/speech", "{}")
		if work := n1.Gate.Work("default"); work.Output == 0 || work.Responses == 0 || work.BadAnswers > 0 {
			t.Errorf("%+v", work)
		}
	})
}

// A request that a model has to work for is seen as long as it is there; others are not.
func TestPulse_Busy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun, end := make(chan struct{}), make(chan struct{})
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			begun <- struct{}{}
			<-end
		}))
		w.Serve(n1, 7)
		for path, want := range map[string]bool{"/api/chat": true, "/api/pull": false} {
			done := make(chan struct{})
			go func() {
				defer close(done)
				_, _, _ = gatetest.TryAsk(t, n1, http.MethodPost, path, "x") // it is empty
			}()
			<-begun
			if busy := n1.Gate.Work("default").Busy; busy != want {
				t.Errorf("%s: busy is %v", path, busy)
			}
			end <- struct{}{}
			<-done
			if err := n1.Gate.Drained(t.Context(), "default"); err != nil {
				t.Fatal(err)
			}
			if busy := n1.Gate.Work("default").Busy; busy {
				t.Errorf("%s has ended, and is seen", path)
			}
		}
	})
}

func TestPulse_AnErrorEventIsAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			const event = `data: {"error":{"message":"the engine is dead","code":500}}` + "\n\n"
			gatetest.Respond(w, r, "text/event-stream", event)
		}))
		w.Serve(n1, 7)
		gatetest.Ask(t, n1, http.MethodPost, gatetest.TextPath, "{}")
		if work := n1.Gate.Work("default"); work.BadAnswers != 1 || !work.LastFailed {
			t.Errorf("%+v", work)
		}
	})
}

func TestPulse_OnlyALaterRequestClearsBadAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		finish := make(chan struct{})
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			text := r.Header.Get("Text")
			if text == "earlier" {
				<-finish
			}
			gatetest.Respond(w, r, "application/json", `{"choices":[{"text":"`+text+`"}]}`)
		}))
		w.Serve(n1, 7)
		badAnswersAfter := func(text string) int {
			gatetest.Ask(t, n1, http.MethodPost, gatetest.TextPath, "{}", "Text", text)
			return n1.Gate.Work("default").BadAnswers
		}

		earlier := make(chan int)
		go func() { earlier <- badAnswersAfter("earlier") }()
		wait.Elapse(time.Second)
		badAnswersAfter("!!!!!!!!")
		close(finish)
		if count := <-earlier; count != 1 {
			t.Errorf("%d bad answers after a good one that began before", count)
		}
		if count := badAnswersAfter("later"); count != 0 {
			t.Errorf("%d bad answers after a new good one", count)
		}
	})
}
