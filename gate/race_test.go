// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/internal/protocol"
)

// stalling is a pool that fills n1 first. The gate of n1 sends no reports from stall until thaw.
type stalling struct {
	stalled      atomic.Bool
	thaw         func()
	first, entry *node
}

func newStalling(t *testing.T, first, second http.Handler) *stalling {
	t.Helper()
	w := newWorld(t)
	thawed := make(chan struct{})
	s := &stalling{thaw: sync.OnceFunc(func() { close(thawed) })}
	pooled := func(c *Config) {
		c.Balance, c.Members = BalanceSpill, func(string) []string { return []string{"n1", "n2"} }
		for i := range c.Instances {
			c.Instances[i].Capacity = 1
		}
	}
	s.first = w.add("n1", first, inferenceGroup, pooled, func(c *Config) {
		c.Instances[0].Available = func() bool { // the gate calls it for each report
			if s.stalled.Load() {
				<-thawed
			}
			return true
		}
	})
	w.add("n2", second, inferenceGroup, pooled)
	s.entry = w.add("n3", nil, inferenceGroup, pooled, func(c *Config) { c.probeTimeout = protocol.ReportTimeout })
	t.Cleanup(s.thaw)
	w.serve(s.first, 7)
	until(t, equals("servers", func() int64 { return int64(len(s.entry.pool())) }, 2))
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
	if r.URL.Path != chatPath {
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
			s.first.instance.CloseClientConnections()
			second.respond <- struct{}{}
		}, "n2"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				first, second := newManual("n1"), newManual("n2")
				s := newStalling(t, first, second)
				client := visit(t, s.entry)
				client.send(rawRequest("POST", chatPath, "{}"))
				<-first.arrived
				s.stall()
				<-second.arrived
				if len(first.canceled) > 0 {
					t.Fatal("the first attempt was canceled")
				}
				c.then(s, first, second)
				if res := client.receives("POST", c.want); res.Header.Get(protocol.HeaderServer) != c.want {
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
		next := newHalfway(t, 0)
		s := newStalling(t, newHalfway(t, 12), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == chatPath {
				streams.Add(1)
			}
			next.ServeHTTP(w, r)
		}))
		content := completion(chatPath, `,"temperature":0`)
		got, err := interrupted(t, s.entry, chatPath, content, func() {
			until(t, func() error { return s.entry.awaitProbes(t.Context()) })
			s.stall()
		})
		if n := streams.Load(); n != 1 {
			t.Errorf("the second server got %d requests", n)
		}
		_, want := ask(t, s.entry, "POST", chatPath, content)
		if err != nil || plain(t, got) != plain(t, want) {
			t.Errorf("%v\n%s\nwant\n%s", err, got, want)
		}
		if got := counts(t, s.entry.counter("races")); !strings.Contains(got, "used") {
			t.Errorf("races: %s", got)
		}
	})
}

func TestRace_ARequestOnALostHostGoesFirstInTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newManual("n1"), newManual("n2")
		s := newStalling(t, first, second)
		queued := func() int64 { return int64(s.entry.queued()) }
		client := visit(t, s.entry)
		client.send(rawRequest("POST", chatPath, "{}"))
		<-first.arrived
		visit(t, s.entry).send(rawRequest("POST", chatPath, "{}"))
		<-second.arrived
		visit(t, s.entry).send(rawRequest("POST", chatPath, "{}"))
		until(t, equals("queued", queued, 1))
		s.stall()
		until(t, equals("queued", queued, 2))
		if len(first.canceled) > 0 {
			t.Fatal("the first attempt was canceled")
		}
		second.respond <- struct{}{}
		<-second.arrived
		second.respond <- struct{}{}
		client.receives("POST", "n2")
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
			_, _ = io.WriteString(w, `data: {"id":"a","choices":[{"index":0,"delta":{"content":"done"},"finish_reason":"stop"}]}`+"\n\n")
			_ = http.NewResponseController(w).Flush()
			close(sent)
			<-r.Context().Done()
		}), http.NotFoundHandler())
		go func() {
			<-sent
			s.stall()
		}()
		_, got := ask(t, s.entry, "POST", chatPath, `{"stream":true,"messages":[{"role":"user","content":"finish me"}]}`)
		if !strings.Contains(got, `"done"`) || !strings.HasSuffix(got, "data: [DONE]\n\n") {
			t.Errorf("got %q", got)
		}
	})
}

// awaitProbes waits until the gate knows what the servers of its streams can continue.
func (n *node) awaitProbes(context.Context) error {
	private[sync.WaitGroup](n.gate.client, "prefills", "running").Wait()
	return nil
}

func TestRace_NeedsASilentHostAndAFreePlace(t *testing.T) {
	for name, full := range map[string]bool{"a slow response": false, "a full pool": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				first, second := newManual("n1"), newManual("n2")
				s := newStalling(t, first, second)
				client := visit(t, s.entry)
				client.send(rawRequest("POST", chatPath, "{}"))
				<-first.arrived
				if full {
					visit(t, s.entry).send(rawRequest("POST", chatPath, "{}"))
					<-second.arrived
					s.stall()
				}
				select {
				case <-second.arrived:
					t.Error("the request was raced")
				case <-time.After(2 * protocol.ReportTimeout):
				}
				first.respond <- struct{}{}
				client.receives("POST", "n1")
			})
		})
	}
}
