// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// textServers are model servers that know nothing of primaries: one beside each node.
type textServers struct {
	tb testing.TB
	// events is how many a stream has, pause the time between them.
	events int
	pause  time.Duration
	// started are the requests that a server has seen, by their id.
	started sync.Map
	servers map[string]*httptest.Server
}

func (s *textServers) configure(c *node.Config) {
	server := httpServer(s.tb, s)
	s.servers[c.NodeID] = server
	c.Gate.Listen = newAddress(s.tb)
	c.Instances[0].Address = server.Listener.Addr().String()
}

func (s *textServers) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.started.Store(r.URL.Query().Get("id"), true)
	if r.URL.Path != "/stream" {
		_, _ = io.WriteString(w, "short")
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	for i := range s.events {
		fmt.Fprintf(w, "data: %d\n\n", i)
		_ = http.NewResponseController(w).Flush()
		select {
		case <-time.After(s.pause):
		case <-r.Context().Done():
			return
		}
	}
	_, _ = io.WriteString(w, "data: [DONE]\n\n")
}

// ask sends a request through a gate and returns why its answer is not whole.
func (s *textServers) ask(ctx context.Context, client *http.Client, gate, path, id string) error {
	req, err := http.NewRequestWithContext(
		ctx,
		http.MethodPost,
		"http://"+gate+path+"?id="+id,
		strings.NewReader("prompt"),
	)
	if err != nil {
		return err
	}
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(res.Body)
		return fmt.Errorf("%s: %s", res.Status, text)
	}
	if path != "/stream" {
		text, err := io.ReadAll(res.Body)
		if err == nil && string(text) != "short" {
			err = fmt.Errorf("answer %q", text)
		}
		return err
	}
	events, done := 0, false
	scanner := bufio.NewScanner(res.Body)
	for scanner.Scan() {
		switch text := scanner.Text(); text {
		case "":
		case "data: [DONE]":
			done = true
		case fmt.Sprint("data: ", events):
			events++
		default:
			return fmt.Errorf("event %d is %q", events, text)
		}
	}
	if err := scanner.Err(); err != nil || !done || events != s.events {
		return fmt.Errorf("the stream ends after %d events, done %v: %w",
			events, done, errors.Join(err, io.ErrUnexpectedEOF))
	}
	return nil
}

// load keeps clients busy at the gates until stop, and gives what failed by its id. Each request
// has the Patience.
type load struct {
	wg     sync.WaitGroup
	over   atomic.Bool
	asked  atomic.Int64
	mu     sync.Mutex
	failed map[string]error
}

func (s *textServers) load(ctx context.Context, gates []string, streams, shorts int) *load {
	l := &load{failed: map[string]error{}}
	client := httpClient(s.tb)
	for i := range streams + shorts {
		path := map[bool]string{true: "/stream", false: "/short"}[i < streams]
		l.wg.Go(func() {
			for round := 0; !l.over.Load() && ctx.Err() == nil; round++ {
				id := fmt.Sprintf("%d-%d", i, round)
				l.asked.Add(1)
				one, cancel := context.WithTimeout(ctx, Patience)
				err := s.ask(one, client, gates[(i+round)%len(gates)], path, id)
				cancel()
				if err != nil {
					l.mu.Lock()
					l.failed[id] = err
					l.mu.Unlock()
				}
				if path == "/short" {
					_ = retry.Sleep(ctx, 5*time.Millisecond) // paces the load; the loop checks ctx
				}
			}
		})
	}
	return l
}

func (l *load) stop() (asked int64, failed map[string]error) {
	l.over.Store(true)
	l.wg.Wait()
	return l.asked.Load(), l.failed
}

func gatesOf(members []*Member) []string {
	var all []string
	for _, m := range members {
		all = append(all, m.Node().GateAddress())
	}
	return all
}

// waitGates waits until a request gets through each gate.
func (s *textServers) waitGates(t *testing.T, gates []string) {
	t.Helper()
	client := httpClient(t)
	for _, gate := range gates {
		wait.Until(t, Patience, func() error { return s.ask(t.Context(), client, gate, "/short", "first") })
	}
}

// Planned switchovers cost no client anything, although the model servers know nothing of them.
func TestGate_Switchovers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &textServers{tb: t, events: 40, pause: 5 * time.Millisecond, servers: map[string]*httptest.Server{}}
		c := New(t, Options{Configure: s.configure})
		c.WaitReady()
		gates := gatesOf(c.Members)
		s.waitGates(t, gates)
		groups := pb.NewGroupServiceClient(dial(t, c.Members[0]))
		_, epoch := c.WaitPrimary(0)
		l := s.load(t.Context(), gates, 20, 10)
		for range 5 {
			ordered(t, c, func(first *Member, _ uint64) error {
				_, err := groups.Switchover(within(t), &pb.SwitchoverRequest{To: c.Others(first)[0].ID, Reason: "test"})
				return err
			})
		}
		asked, failed := l.stop()
		why := reasons(c, epoch)
		if len(why) != 5 {
			t.Errorf("five switchovers made these moves: %q", why)
		}
		for id, err := range failed {
			t.Errorf("request %s: %v", id, err)
		}
		t.Logf("%d requests, moved by %q", asked, why)
	})
}

// A switchover that waits for a stream is cancelled by an operator: the stream is whole, those who
// had to wait get their answer, and the primary is the same under the same epoch.
func TestGate_SwitchoverCancelled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &textServers{tb: t, events: 1000, pause: 5 * time.Millisecond, servers: map[string]*httptest.Server{}}
		c := New(t, Options{Configure: s.configure})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		gates := gatesOf(c.Members)
		s.waitGates(t, gates)
		other := c.Others(first)[0]
		groups := pb.NewGroupServiceClient(dial(t, other))
		_, err := groups.Configure(within(t), &pb.ConfigureRequest{Policy: &pb.GroupPolicy{DrainMs: 60_000}})
		if err != nil {
			t.Fatal(err)
		}
		client := httpClient(t)
		streamed, waited, moved := make(chan error, 1), make(chan error, 1), make(chan error, 1)
		go func() { streamed <- s.ask(within(t), client, gates[0], "/stream", "long") }()
		wait.Until(t, Patience, func() error {
			if _, started := s.started.Load("long"); !started {
				return errors.New("the stream has not begun")
			}
			return nil
		})
		go func() {
			_, err := groups.Switchover(within(t), &pb.SwitchoverRequest{To: other.ID, Reason: "test"})
			moved <- err
		}()
		cluster := pb.NewClusterServiceClient(dial(t, other))
		wait.Until(t, Patience, func() error {
			st, err := cluster.Status(within(t), &pb.StatusRequest{AskOthers: true})
			d := st.GetDrains()
			if err != nil ||
				len(d) != 1 ||
				d[0].GetNodeId() != first.ID ||
				d[0].GetTo() != other.ID ||
				d[0].GetRequests() != 1 {
				return fmt.Errorf("drains: %v, %w", d, err)
			}
			return nil
		})
		go func() { waited <- s.ask(within(t), client, gates[1], "/short", "waits") }()
		_, cancelled := groups.CancelSwitchover(within(t), &pb.CancelSwitchoverRequest{})
		done, whole, answered := <-moved, <-streamed, <-waited
		if _, now := c.WaitPrimary(0); now != epoch {
			t.Errorf("the primary has epoch %d, not %d", now, epoch)
		}
		if cancelled != nil || done == nil {
			t.Errorf("cancelled: %v, the switchover: %v", cancelled, done)
		}
		if whole != nil || answered != nil {
			t.Errorf("the stream: %v, who had to wait: %v", whole, answered)
		}
	})
}

// A node that is stopped gives its requests as long as their group drains, up to a limit.
func TestStop_Drains(t *testing.T) {
	t.Parallel()
	for _, x := range []struct{ drain, want uint32 }{{25_000, 25_000}, {300_000, hastate.MaxStopDrainMillis}} {
		t.Run(fmt.Sprint(x.drain), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { stopDrains(t, x.drain, x.want) })
		})
	}
}

func stopDrains(t *testing.T, drain, want uint32) {
	t.Helper()
	s := &textServers{tb: t, events: 1 << 20, pause: 5 * time.Millisecond, servers: map[string]*httptest.Server{}}
	c := New(t, Options{Configure: s.configure})
	c.WaitReady()
	first, epoch := c.WaitPrimary(0)
	gate, other := first.Node().GateAddress(), c.Others(first)[0]
	s.waitGates(t, []string{gate})
	groups := pb.NewGroupServiceClient(dial(t, other))
	_, err := groups.Configure(within(t), &pb.ConfigureRequest{Policy: &pb.GroupPolicy{DrainMs: drain}})
	if err != nil {
		t.Fatal(err)
	}
	wait.Until(t, Patience, func() error {
		if g, _ := first.Node().Machine().Group(hastate.DefaultGroup); g.GetPolicy().GetDrainMs() != drain {
			return fmt.Errorf("the node of the primary has %v", g)
		}
		return nil
	})
	client := httpClient(t)
	streaming, leave := context.WithCancel(t.Context())
	defer leave()
	streamed, stopped := make(chan error, 1), make(chan struct{})
	go func() { streamed <- s.ask(streaming, client, gate, "/stream", "long") }()
	wait.Until(t, Patience, func() error {
		if _, started := s.started.Load("long"); !started {
			return errors.New("the stream has not begun")
		}
		return nil
	})
	go func() {
		defer close(stopped)
		first.Stop()
	}()
	cluster := pb.NewClusterServiceClient(dial(t, other))
	var seen *pb.Drain
	wait.Until(t, Patience, func() error {
		st, err := cluster.Status(within(t), &pb.StatusRequest{AskOthers: true})
		if d := st.GetDrains(); err != nil || len(d) != 1 {
			return fmt.Errorf("drains: %v, %w", d, err)
		}
		seen = st.GetDrains()[0]
		return nil
	})
	leave() // nothing is left to wait for
	<-streamed
	<-stopped
	c.WaitPrimary(epoch)
	// Both parts are rounded to milliseconds.
	if all := seen.GetForMs() + seen.GetLeftMs(); all+2 < uint64(want) || all > uint64(want)+2 {
		t.Errorf("the node gives its requests %d ms, want %d: %v", all, want, seen)
	}
}

// When the host of the primary is lost, a request fails only if it was there already: nobody can
// know whether the server had begun it.
func TestGate_HostLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &textServers{tb: t, events: 40, pause: 5 * time.Millisecond, servers: map[string]*httptest.Server{}}
		c := New(t, Options{Configure: s.configure})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		gates := gatesOf(c.Others(first))
		s.waitGates(t, gates)
		l := s.load(t.Context(), gates, 20, 10)
		wait.Until(t, Patience, func() error {
			if n := l.asked.Load(); n < 200 {
				return fmt.Errorf("%d requests", n)
			}
			return nil
		})
		first.Crash()
		first.Instance.Kill()
		c.WaitPrimary(epoch)
		after := l.asked.Load()
		wait.Until(t, Patience, func() error {
			if n := l.asked.Load(); n < after+100 {
				return fmt.Errorf("%d requests since the failover", n-after)
			}
			return nil
		})
		asked, failed := l.stop()
		if why := reasons(c, epoch); len(why) != 1 {
			t.Errorf("another move after the loss of the host: %q", why)
		}
		for id, err := range failed {
			if _, started := s.started.Load(id); !started && !strings.Contains(err.Error(), "may have had an effect") {
				t.Errorf("request %s had not started: %v", id, err)
			}
		}
		// 30 clients have one each, and some ask again while the host goes down.
		if len(failed) == 0 || len(failed) > 40 {
			t.Errorf("%d of %d requests failed: those that ran when the host was lost should have, and no others",
				len(failed), asked)
		}
	})
}
