// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// spilling is a pool of two servers that fills n1 first.
type spilling struct {
	entry *gatetest.Node
	first *gatetest.Node
	// status is that of n1.
	status atomic.Pointer[serverside.InstanceStatus]
	// secondStatus is that of n2.
	secondStatus atomic.Pointer[serverside.InstanceStatus]
}

func newSpilling(t *testing.T, first, second http.Handler) *spilling {
	t.Helper()
	s := &spilling{}
	s.status.Store(&serverside.InstanceStatus{Steps: 7})
	s.secondStatus.Store(&serverside.InstanceStatus{Steps: 7})
	pooled := func(c *proxy.Config) {
		c.Balance = proxy.BalanceSpill
		c.Members = func(string) []string { return []string{"n1", "n2"} }
	}
	reports := func(status *atomic.Pointer[serverside.InstanceStatus]) func(*proxy.Config) {
		return func(c *proxy.Config) {
			c.Instances[0].Status = func() serverside.InstanceStatus { return *status.Load() }
		}
	}

	w := gatetest.NewWorld(t)
	s.first = w.Add("n1", first, gatetest.InferenceGroup, pooled, reports(&s.status))
	w.Add("n2", second, gatetest.InferenceGroup, pooled, reports(&s.secondStatus))
	s.entry = w.Add("n3", nil, gatetest.InferenceGroup, pooled)
	w.Serve(s.first, 7)
	gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(s.entry.Pool())) }, 2))
	return s
}

func TestStall_TheRequestThatMayBeTheCauseStays(t *testing.T) {
	long := `{"messages":[{"role":"user","content":"` + strings.Repeat("word ", 1000) + `"}]}`
	document := strings.Replace(long, "word", strings.Repeat("x", 100_000), 1)
	for name, c := range map[string]struct {
		body string
		// answered is a request that the other server has answered, or empty.
		answered string
		// promptTime is how much of a stall of 4 minutes a prompt may explain.
		promptTime time.Duration
		stays      bool
	}{
		"a long prompt":               {body: long, promptTime: 5 * time.Minute, stays: true},
		"one that would be done":      {body: long, promptTime: 30 * time.Second},
		"a document":                  {body: document, promptTime: 30 * time.Second, stays: true},
		"one that another has served": {body: long, answered: long, promptTime: 5 * time.Minute},
		"an ordinary request":         {body: "{}", promptTime: 5 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				first, second := newManual("n1"), newManual("n2")
				s := newSpilling(t, first, second)
				if c.answered != "" {
					s.status.Store(&stalledStatus)
					wait.Elapse(time.Minute) // for the next report
					earlier := gatetest.Visit(t, s.entry)
					earlier.Send(gatetest.RawRequest("POST", gatetest.ChatPath, c.answered))
					<-second.arrived
					second.respond <- struct{}{}
					earlier.Receives("POST", "n2")
					s.status.Store(&serverside.InstanceStatus{Steps: 7})
					wait.Elapse(time.Minute)
				}
				cause := gatetest.Visit(t, s.entry)
				cause.Send(gatetest.RawRequest("POST", gatetest.ChatPath, c.body))
				<-first.arrived
				wait.Elapse(time.Second)
				bystander := gatetest.Visit(t, s.entry)
				bystander.Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
				<-first.arrived

				wait.Elapse(8 * time.Second)
				if len(second.arrived) > 0 {
					t.Fatal("a request was copied, although its server is not ejected")
				}

				ejected := stalledStatus
				ejected.Suspicion.Stuck = 4 * time.Minute
				ejected.Suspicion.PromptTime = c.promptTime
				s.status.Store(&ejected)
				wait.Elapse(8 * time.Second)
				copies := len(second.arrived)
				if want := map[bool]int{true: 1, false: 2}[c.stays]; copies != want {
					t.Errorf("%d requests were copied, want %d", copies, want)
				}
				for range copies {
					second.respond <- struct{}{}
					<-first.canceled
				}
				bystander.Receives("POST", "n2")
				if c.stays {
					first.respond <- struct{}{}
					cause.Receives("POST", "n1")
				}
			})
		})
	}
}

func TestStall_AShortOneHedgesAnyRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newManual("n1"), newManual("n2")
		s := newSpilling(t, first, second)
		client := gatetest.Visit(t, s.entry)
		client.Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
		<-first.arrived

		suspicion := evidence.Suspicion{Stuck: 2 * time.Second, Brief: true}
		s.status.Store(&serverside.InstanceStatus{Steps: 7, Suspicion: suspicion})
		wait.Elapse(2 * time.Second)
		if len(second.arrived) == 0 {
			t.Fatal("the request is not hedged")
		}
		second.respond <- struct{}{}
		client.Receives("POST", "n2")
	})
}

func TestStall_TheCauseLeavesASpareThatYields(t *testing.T) {
	for name, opensStream := range map[string]bool{"before its response": false, "after its headers": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				hung := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path != gatetest.ChatPath {
						return
					}
					_, _ = io.Copy(io.Discard, r.Body)
					if opensStream {
						w.Header().Set("Content-Type", "text/event-stream")
						_ = http.NewResponseController(w).Flush()
					}
					<-r.Context().Done()
				})
				second := &checkedServer{engine: gatetest.NewHalfway(t, 0)}
				s := newSpilling(t, hung, second)
				long := strings.Replace(checkedRequest, "marmot", strings.Repeat("word ", 400), 1)
				gatetest.Visit(t, s.entry).Send(gatetest.RawRequest("POST", gatetest.ChatPath, long))
				wait.Elapse(5 * time.Second)
				s.status.Store(&stalledStatus)
				wait.Elapse(30 * time.Second)
				if second.chats.Load() > 0 {
					t.Fatal("the cause was copied")
				}

				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				if err := s.first.Gate.Vacate(ctx, "default", time.Second, func() bool { return true }); err != nil {
					t.Fatal(err)
				}
				wait.Elapse(time.Second)
				if second.chats.Load() == 0 {
					t.Error("it waits for a second server")
				}
			})
		})
	}
}

func TestStall_AStreamWithOutputIsNotTheCauseThatHasItsID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		engine, blocked := gatetest.NewHalfway(t, 12), newManual("n1")
		first := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.RawQuery == "blocks" {
				blocked.ServeHTTP(w, r)
				return
			}
			engine.ServeHTTP(w, r)
		})
		second := &checkedServer{engine: gatetest.NewHalfway(t, 0)}
		s := newSpilling(t, first, second)
		send := func(path, body string) {
			request := gatetest.RawRequest("POST", path, body)
			gatetest.Visit(t, s.entry).Send(strings.Replace(request, "\r\n", "\r\nX-Request-Id: shared\r\n", 1))
		}
		send(gatetest.ChatPath+"?blocks", `{"prompt":"`+strings.Repeat("word ", 1000)+`"}`)
		<-blocked.arrived
		wait.Elapse(time.Second)
		send(gatetest.ChatPath, checkedRequest)
		wait.Elapse(4 * time.Second)

		suspicion := evidence.Suspicion{Stuck: 5 * time.Second}
		s.status.Store(&serverside.InstanceStatus{Steps: 7, Suspicion: suspicion})
		wait.Elapse(10 * time.Second)
		if second.checks.Load() == 0 {
			t.Error("the stream has stayed")
		}
		if !s.first.ServerSide.Server("default").Report().Causes.Has("shared") {
			t.Error("the report does not name the cause")
		}
	})
}

func TestPool_AQueueBesideAnIdleEngine(t *testing.T) {
	for name, c := range map[string]struct {
		queued     int
		partlyIdle bool
		capacity   int
	}{
		"no engine is idle":              {queued: 3, capacity: 8},
		"the server has room":            {queued: 3, partlyIdle: true},
		"no request reaches that engine": {queued: 40, partlyIdle: true, capacity: 8},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSpilling(t, newManual("n1"), newManual("n2"))
				suspicion := evidence.Suspicion{PartlyIdle: c.partlyIdle}
				s.status.Store(&serverside.InstanceStatus{Steps: 7, Running: 8, Queued: c.queued, Suspicion: suspicion})
				if got := s.first.Pool()[0]; got.Capacity != c.capacity || got.PeakRunning != 8 {
					t.Errorf("the report is %+v, want a capacity of %d and a peak of 8", got, c.capacity)
				}
			})
		})
	}
}

func TestStall_AStalledServerIsBetterThanALostOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls, stuck atomic.Int64
		s := newStalling(t, gatetest.Tell("n1", &calls), gatetest.Tell("n2", &calls), func(c *proxy.Config) {
			c.Instances[0].Status = func() serverside.InstanceStatus {
				return serverside.InstanceStatus{
					Steps:     7,
					Suspicion: evidence.Suspicion{Stuck: time.Duration(stuck.Load())},
				}
			}
		})
		s.stall()
		stuck.Store(int64(time.Minute))
		wait.Elapse(time.Minute) // for the next reports

		res, _ := gatetest.Ask(t, s.entry, "POST", gatetest.ChatPath, "{}")
		if node := res.Header.Get("X-HA-Server"); node != "n2" {
			t.Errorf("%q serves", node)
		}
	})
}

// buffering is a server that sends a word, is silent for a time but for pings, and sends another.
func buffering(silence time.Duration, requests *atomic.Int64) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != gatetest.TextPath {
			return
		}
		body, _ := io.ReadAll(r.Body)
		requests.Add(1)
		send := func(event string) {
			_, _ = io.WriteString(w, event+"\n\n")
			_ = http.NewResponseController(w).Flush()
		}
		const word = `data: {"id":"c","choices":[{"index":0,"text":" word","finish_reason":null}]}`

		w.Header().Set("Content-Type", "text/event-stream")
		for range 2 - strings.Count(string(body), " word") {
			if !strings.Contains(string(body), " word") {
				body = append(body, " word"...)
				send(word)
				continue
			}
			for range silence / time.Second {
				send(": ping")
				select {
				case <-time.After(time.Second):
				case <-r.Context().Done():
					return
				}
			}
			send(word)
		}
		send(`data: {"id":"c","choices":[{"index":0,"text":"","finish_reason":"stop"}]}`)
		send("data: [DONE]")
	})
}

func TestStall_ASilentStreamIsNotCopied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var requests atomic.Int64
		s := newSpilling(t, buffering(5*time.Minute, &requests), buffering(0, &requests))

		req, _ := http.NewRequestWithContext(t.Context(), "POST", "http://"+s.entry.Address+gatetest.TextPath,
			strings.NewReader(gatetest.Completion(gatetest.TextPath, "")))
		res, err := gatetest.Browser(t).Transport.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		text, err := io.ReadAll(res.Body)

		if words := strings.Count(string(text), " word"); err != nil || words != 2 || requests.Load() != 1 {
			t.Errorf("%d words in %d attempts: %v", words, requests.Load(), err)
		}
	})
}

func TestWrongServer_GetsRequestsOnlyIfAllAre(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		s := newSpilling(t, gatetest.Tell("n1", &calls), gatetest.Tell("n2", &calls))
		wrong := &serverside.InstanceStatus{Steps: 7, Suspicion: evidence.Suspicion{Wrong: "its answers are empty"}}
		servedBy := func() string {
			wait.Elapse(time.Minute) // for the next report
			res, _ := gatetest.Ask(t, s.entry, "POST", gatetest.ChatPath, "{}")
			return res.Header.Get("X-HA-Server")
		}

		s.status.Store(wrong)
		if node := servedBy(); node != "n2" {
			t.Errorf("beside a healthy server, %q serves", node)
		}
		s.secondStatus.Store(wrong)
		if node := servedBy(); node != "n1" {
			t.Errorf("of two wrong servers, %q serves", node)
		}
	})
}
