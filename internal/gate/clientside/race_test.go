// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// stalling is a pool that fills n1 first. The gate of n1 sends no reports from stall until thaw.
type stalling struct {
	stalled      atomic.Bool
	thaw         func()
	first, entry *gatetest.Node
}

func newStalling(t *testing.T, first, second http.Handler, secondOptions ...func(*proxy.Config)) *stalling {
	t.Helper()
	w := gatetest.NewWorld(t)
	thawed := make(chan struct{})
	s := &stalling{thaw: sync.OnceFunc(func() { close(thawed) })}
	pooled := func(c *proxy.Config) {
		c.Balance, c.Members = proxy.BalanceSpill, func(string) []string { return []string{"n1", "n2"} }
		for i := range c.Instances {
			c.Instances[i].Capacity = 1
		}
	}
	s.first = w.Add("n1", first, gatetest.InferenceGroup, pooled, func(c *proxy.Config) {
		c.Instances[0].Available = func() bool { // the gate calls it for each report
			if s.stalled.Load() {
				<-thawed
			}
			return true
		}
	})
	w.Add("n2", second, append(secondOptions, gatetest.InferenceGroup, pooled)...)
	s.entry = w.Add("n3", nil, gatetest.InferenceGroup, pooled, func(c *proxy.Config) {
		gatetest.SetProbeTimeout(c, protocol.ReportTimeout)
	})
	t.Cleanup(s.thaw)
	w.Serve(s.first, 7)
	gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(s.entry.Pool())) }, 2))
	return s
}

func (s *stalling) stall() {
	s.stalled.Store(true)
}

// manual is a server that responds with its name when it is told to.
type manual struct {
	name                       string
	arrived, respond, canceled chan struct{}
}

func newManual(name string) *manual {
	return &manual{name, make(chan struct{}, 8), make(chan struct{}), make(chan struct{}, 8)}
}

func (m *manual) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != gatetest.ChatPath && r.URL.Path != embeddingsPath {
		return
	}
	_, _ = io.Copy(io.Discard, r.Body)
	m.arrived <- struct{}{}
	select {
	case <-m.respond:
		_, _ = io.WriteString(w, m.name)
	case <-r.Context().Done():
		m.canceled <- struct{}{}
	}
}

func TestRace_TheFirstResponseWins(t *testing.T) {
	for name, c := range map[string]struct {
		// then runs when both servers have the request.
		then func(s *stalling, first, second *manual)
		want string
	}{
		"the second server responds": {func(_ *stalling, first, second *manual) {
			second.respond <- struct{}{}
			<-first.canceled
		}, "n2"},
		"the first server responds": {func(_ *stalling, first, second *manual) {
			first.respond <- struct{}{}
			<-second.canceled
		}, "n1"},
		"the stall ends": {func(s *stalling, first, second *manual) {
			s.thaw()
			<-second.canceled
			first.respond <- struct{}{}
		}, "n1"},
		"the first server is lost": {func(s *stalling, _, second *manual) {
			s.first.Instance.CloseClientConnections()
			second.respond <- struct{}{}
		}, "n2"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				first, second := newManual("n1"), newManual("n2")
				s := newStalling(t, first, second)
				client := gatetest.Visit(t, s.entry)
				client.Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
				<-first.arrived
				s.stall()
				<-second.arrived
				if len(first.canceled) > 0 {
					t.Fatal("the first attempt was canceled")
				}
				c.then(s, first, second)
				if res := client.Receives("POST", c.want); res.Header.Get(protocol.HeaderServer) != c.want {
					t.Errorf("headers: %v", res.Header)
				}
				if n := len(first.arrived) + len(second.arrived); n > 0 {
					t.Errorf("the request was sent %d more times", n)
				}
			})
		})
	}
}

func TestRace_AStreamContinuesOnTheSecondServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var streams atomic.Int64
		next := gatetest.NewHalfway(t, 0)
		s := newStalling(t, gatetest.NewHalfway(t, 12), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == gatetest.ChatPath {
				streams.Add(1)
			}
			next.ServeHTTP(w, r)
		}))
		content := gatetest.Completion(gatetest.ChatPath, `,"temperature":0`)
		got, err := gatetest.Interrupted(t, s.entry, gatetest.ChatPath, content, func() {
			s.entry.ClientSide.AwaitPrefillProbes()
			s.stall()
		})
		if n := streams.Load(); n != 1 {
			t.Errorf("the second server got %d requests", n)
		}
		_, want := gatetest.Ask(t, s.entry, "POST", gatetest.ChatPath, content)
		if err != nil || gatetest.Normalize(t, got) != gatetest.Normalize(t, want) {
			t.Errorf("%v\n%s\nwant\n%s", err, got, want)
		}
		if got := s.entry.Counts("hastate_gate_races_total"); !strings.Contains(got, "used") {
			t.Errorf("races: %s", got)
		}
	})
}

func TestRace_ARequestOnALostHostGoesFirstInTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newManual("n1"), newManual("n2")
		s := newStalling(t, first, second)
		queued := func() int64 { return int64(s.entry.Queued()) }
		client := gatetest.Visit(t, s.entry)
		client.Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
		<-first.arrived
		gatetest.Visit(t, s.entry).Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
		<-second.arrived
		gatetest.Visit(t, s.entry).Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
		gatetest.Until(t, gatetest.Equals("queued", queued, 1))
		s.stall()
		gatetest.Until(t, gatetest.Equals("queued", queued, 2))
		if len(first.canceled) > 0 {
			t.Fatal("the first attempt was canceled")
		}
		second.respond <- struct{}{}
		<-second.arrived
		second.respond <- struct{}{}
		client.Receives("POST", "n2")
	})
}

func TestRace_AFinishedStreamDoesNotWaitForASilentHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sent := make(chan struct{})
		s := newStalling(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), "finish me") {
				return
			}
			w.Header().Set("Content-Type", "text/event-stream")
			_, _ = io.WriteString(w,
				`data: {"id":"a","choices":[{"index":0,"delta":{"content":"done"},"finish_reason":"stop"}]}`+"\n\n")
			_ = http.NewResponseController(w).Flush()
			close(sent)
			<-r.Context().Done()
		}), http.NotFoundHandler())
		go func() {
			<-sent
			s.stall()
		}()
		_, got := gatetest.Ask(t, s.entry, "POST", gatetest.ChatPath,
			`{"stream":true,"messages":[{"role":"user","content":"finish me"}]}`)
		if !strings.Contains(got, `"done"`) || !strings.HasSuffix(got, "data: [DONE]\n\n") {
			t.Errorf("got %q", got)
		}
	})
}

func TestRace_NeedsASilentHostAndAFreeSlot(t *testing.T) {
	for name, full := range map[string]bool{"a slow response": false, "a full pool": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				first, second := newManual("n1"), newManual("n2")
				s := newStalling(t, first, second)
				client := gatetest.Visit(t, s.entry)
				client.Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
				<-first.arrived
				if full {
					gatetest.Visit(t, s.entry).Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
					<-second.arrived
					s.stall()
				}
				select {
				case <-second.arrived:
					t.Error("the request was raced")
				case <-time.After(2 * protocol.ReportTimeout):
				}
				first.respond <- struct{}{}
				client.Receives("POST", "n1")
			})
		})
	}
}

func TestCrashGuard_AHedgeIsConfinedToo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newManual("n1"), newManual("n2")
		s := newStalling(t, first, second)
		id := strconv.FormatUint(xxhash.Sum64String("default"+gatetest.ChatPath+"?\n"+gatetest.Poison), 16)
		for _, n := range s.entry.World.All() {
			if n.ID == "n2" {
				crash := attempts.Crash{Node: "n1"}
				now := time.Now()
				n.Shared.Suspects.Put(attempts.SuspectRecord{ID: id}.With(crash, now).With(crash, now), now)
			}
		}
		client := gatetest.Visit(t, s.entry)
		client.Send(gatetest.RawRequest("POST", gatetest.ChatPath, gatetest.Poison))
		<-first.arrived
		s.stall()
		wait.Elapse(2 * protocol.ReportTimeout)
		first.respond <- struct{}{}
		client.Receives("POST", "n1")
		if len(second.arrived) > 0 {
			t.Error("the last healthy server ran the request")
		}
	})
}
