// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"cmp"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const (
	embeddingsPath = "/v1/embeddings"
	goodVector     = `{"data":[{"embedding":[0.6,0.8]}]}`
	voidVector     = `{"data":[{"embedding":[0,0]}]}`
	serverError    = "it has failed"
	goodText       = `{"choices":[{"message":{"content":"a word"},"finish_reason":"stop"}]}`
)

// answering is a server with one answer to each request for its model.
type answering struct {
	answer atomic.Value
	calls  atomic.Int64
	// hasLostFile makes it fail the requests with "gone".
	hasLostFile atomic.Bool
}

func newAnswering(answer string) *answering {
	server := &answering{}
	server.answer.Store(answer)
	return server
}

func (a *answering) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	if !strings.Contains(string(body), "marmot") {
		return
	}
	a.calls.Add(1)
	answer, _ := a.answer.Load().(string)
	if answer == serverError || (strings.Contains(string(body), "gone") && a.hasLostFile.Load()) {
		http.Error(w, serverError, http.StatusInternalServerError)
		return
	}
	if !strings.HasPrefix(answer, "data:") {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, answer)
		return
	}
	for event := range strings.SplitAfterSeq(answer, "\n\n") {
		gatetest.Respond(w, r, "text/event-stream", event)
		wait.Elapse(10 * time.Millisecond)
	}
}

func streamOf(tokens ...string) (events string) {
	for _, token := range tokens {
		events += strings.Replace(gatetest.TextChunk, " word", token, 1)
	}
	return events + gatetest.LastChunks
}

func TestUnusableAnswer_IsTriedOnAnotherServer(t *testing.T) {
	const (
		chat   = `{"messages":[{"role":"user","content":"marmot"}]}`
		stream = `{"stream":true,"messages":[{"role":"user","content":"marmot"}]}`
	)
	marks := strings.Split(strings.Repeat("!", 20), "")
	for name, c := range map[string]struct{ path, request, bad, good, mark string }{
		"a vector of zeros": {embeddingsPath, `{"input":"marmot"}`, voidVector, goodVector, "0.6"},
		"no body":           {gatetest.ChatPath, chat, "", goodText, "word"},
		"no text":           {gatetest.ChatPath, chat, strings.Replace(goodText, "a word", "", 1), goodText, "word"},
		"one token":         {gatetest.ChatPath, chat, strings.Replace(goodText, "a word", "!!!!!!", 1), goodText, "word"},
		"an empty stream":   {gatetest.ChatPath, stream, streamOf(), streamOf(" word"), "word"},
		"a stream of marks": {gatetest.ChatPath, stream, streamOf(marks...), streamOf("#", "#", " word"), "word"},
	} {
		for _, isLocal := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				first, second := newAnswering(c.bad), newAnswering(c.bad)
				s := newSpilling(t, first, second)
				entry := map[bool]*gatetest.Node{true: s.first, false: s.entry}[isLocal]
				wait.Elapse(10 * time.Second) // for the reports
				ask := func(wantGood bool, outdone int) {
					t.Helper()
					res, text := gatetest.Ask(t, entry, "POST", c.path, c.request)
					isGood := strings.Contains(text, c.mark) && !strings.Contains(text, "!")
					calls := first.calls.Swap(0) + second.calls.Swap(0)
					if res.StatusCode != http.StatusOK || isGood != wantGood || calls != 2 {
						t.Errorf("%s: %s after %d attempts: %s", name, res.Status, calls, text)
					}
					wait.Elapse(time.Second)
					if got := s.first.Gate.Work("default").Outdone.Count; got != outdone {
						t.Errorf("%s: the first server was outdone %d times, want %d", name, got, outdone)
					}
				}

				ask(false, 0) // the client has asked for that
				second.answer.Store(c.good)
				ask(true, 1)

				outdone := s.first.Gate.Work("default").Outdone
				if !outdone.InRun || outdone.Mutual || outdone.Request.Replay(t.Context()) == "" {
					t.Errorf("%s: the evidence is %+v", name, outdone)
				}
				first.answer.Store(c.good)
				if defect := outdone.Request.Replay(t.Context()); defect != "" {
					t.Errorf("%s: a good answer is %s", name, defect)
				}
				if !entry.World.Node("n2").Gate.Work("default").Outdone.Mutual {
					t.Errorf("%s: the second server has no credit", name)
				}
			})
		}
	}
}

func TestUnusableAnswer_IsBetterThanAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nines := strings.Replace(goodText, "a word", "999999", 1)
		s := newSpilling(t, newAnswering(nines), newAnswering(serverError))
		wait.Elapse(10 * time.Second) // for the reports
		res, text := gatetest.Ask(t, s.entry, "POST", gatetest.ChatPath, `{"messages":[{"content":"marmot"}]}`)
		if res.StatusCode != http.StatusOK || text != nines {
			t.Errorf("%s: %s", res.Status, text)
		}
	})
}

func TestBadRequest_CountsOnlyAtItsFirstServer(t *testing.T) {
	for _, entryID := range []string{"n1", "n2"} {
		synctest.Test(t, func(t *testing.T) {
			first, second := newAnswering(serverError), newAnswering(serverError)
			world := newSpilling(t, first, second).entry.World
			wait.Elapse(10 * time.Second) // for the reports
			gatetest.Ask(t, world.Node(entryID), "POST", embeddingsPath, `{"input":"marmot"}`)
			wait.Elapse(time.Second)
			atFirst := world.Node("n1").Gate.Work("default").BadAnswers
			atSecond := world.Node("n2").Gate.Work("default").BadAnswers
			if second.calls.Load() != 1 || atFirst != 1 || atSecond != 0 {
				t.Errorf("through %s, the servers have %d and %d bad answers", entryID, atFirst, atSecond)
			}
		})
	}
}

func TestServedRequest_ThatHasGoneBadProvesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := newAnswering(goodVector)
		s := newSpilling(t, first, newAnswering(goodVector))
		gatetest.Ask(t, s.entry, "POST", embeddingsPath, `{"input":"marmot"}`)
		for range 10 {
			gatetest.Ask(t, s.entry, "POST", embeddingsPath, `{"input":"marmot","file":"gone"}`)
		}
		wait.Elapse(time.Second)
		first.hasLostFile.Store(true)
		if defect := s.first.Gate.Work("default").Served.Replay(t.Context()); defect != "" {
			t.Errorf("the defect is %q", defect)
		}
	})
}

func TestServedRequest_StandsInForACanary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := newAnswering(goodVector)
		s := newSpilling(t, first, newAnswering(goodVector))
		gatetest.Ask(t, s.entry, "POST", "/jobs", `{"input":"marmot"}`)
		wait.Elapse(time.Second)
		if s.first.Gate.Work("default").Served != nil {
			t.Fatal("a request that is not stateless is kept")
		}

		gatetest.Ask(t, s.entry, "POST", embeddingsPath, `{"input":"marmot"}`)
		wait.Elapse(time.Second)
		first.answer.Store(voidVector)
		if defect := s.first.Gate.Work("default").Served.Replay(t.Context()); defect != evidence.Void {
			t.Errorf("the defect is %q", defect)
		}
	})
}

func TestOvertakenRequest_IsHedged(t *testing.T) {
	for name, c := range map[string]struct {
		queued  int
		running int
		later   string
		// isOpaque is set for a server without counters.
		isOpaque bool
		// path is for a request that generates no text.
		path   string
		hedged bool
	}{
		"no counters, and text may be long": {isOpaque: true, later: `{"prompt":"marmot"}`},
		"no counters, and it is overdue":    {isOpaque: true, path: embeddingsPath, later: `{"prompt":"marmot"}`, hedged: true},
		"no counters, and it is alone":      {isOpaque: true, path: embeddingsPath},
		"it is in the queue":                {running: 1, queued: 1, later: `{"prompt":"marmot"}`, hedged: true},
		"it is only long":                   {running: 1, later: `{"prompt":"marmot"}`},
		"the server runs nothing":           {queued: 1, hedged: true},
		"the server is full":                {running: 1, queued: 1},
		"an urgent one passes":              {running: 1, queued: 1, later: `{"priority":-1,"prompt":"marmot"}`},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				stuck, second := newManual("n1"), newManual("n2")
				first := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path == gatetest.TextPath {
						newAnswering(goodText).ServeHTTP(w, r)
						return
					}
					stuck.ServeHTTP(w, r)
				})
				s := newSpilling(t, first, second)
				client := gatetest.Visit(t, s.entry)
				client.Send(gatetest.RawRequest("POST", cmp.Or(c.path, gatetest.ChatPath), "{}"))
				<-stuck.arrived
				wait.Elapse(time.Second)
				if c.later != "" {
					gatetest.Ask(t, s.entry, "POST", gatetest.TextPath, c.later)
				}
				status := serverside.InstanceStatus{Steps: 7, Running: c.running, Queued: c.queued}
				if c.isOpaque {
					status.Steps = 0
				}
				s.status.Store(&status)

				wait.Elapse(6 * time.Second)
				if hedged := len(second.arrived) > 0; hedged != c.hedged {
					t.Fatalf("hedged: %v", hedged)
				}
				if !c.hedged {
					stuck.respond <- struct{}{}
					client.Receives("POST", "n1")
					return
				}
				second.respond <- struct{}{}
				client.Receives("POST", "n2")
				wait.Elapse(time.Second)
				if got := s.first.Gate.Work("default").Outdone; !got.Hung {
					t.Errorf("the evidence is %+v", got)
				}
			})
		})
	}
}
