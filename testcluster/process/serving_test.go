// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"text/tabwriter"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// servingPresets are those that TestServing plays.
var servingPresets = flag.String("presets", "",
	"comma-separated presets for TestServing, or all; empty: a quick part with one")

// engine is the model server beside a host.
type engine struct{ api, control string }

// TestServing has three nodes that have started well-known model servers, as they are, and breaks
// those in the ways that are hard to tell from each other: what hangs is replaced in time, what
// only works hard never is.
func TestServing(t *testing.T) {
	quick := *servingPresets == ""
	var chosen []dialect
	for _, d := range dialects {
		if *servingPresets == "all" ||
			slices.Contains(strings.Split(*servingPresets, ","), d.preset) ||
			quick && d.preset == "vllm" {
			chosen = append(chosen, d)
		}
	}
	if len(chosen) == 0 {
		t.Fatalf("no preset of %q is known here", *servingPresets)
	}
	lines := make([][]string, len(chosen))
	t.Run("presets", func(t *testing.T) { // ends when all of them have
		for i, d := range chosen {
			t.Run(d.preset, func(t *testing.T) {
				t.Parallel() // they wait most of the time
				d.serve(t, quick, &lines[i])
			})
		}
	})
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "preset\tfault\toutcome\tverdict")
	fmt.Fprint(w, strings.Join(slices.Concat(lines...), ""))
	_ = w.Flush() // it is in memory
	t.Logf("\n%s", table.String())
}

// servers is a cluster of engines.
type servers struct {
	*cluster
	dialect
	engines map[string]engine // by node
	late    *atomic.Int64
}

// serve breaks the primary in all ways, one after the other, and adds a line for each.
func (d dialect) serve(t *testing.T, quick bool, lines *[]string) {
	s := &servers{dialect: d, engines: map[string]engine{}, late: wait.Lateness(t)}
	// What is looked for does not depend on the lease, and a busy machine is not to end one.
	s.cluster = newCluster(t, options{profile: "wan", nodeArgs: func(id string) []string {
		at := addresses(t, 4)
		s.engines[id] = engine{api: at[0], control: at[1]}
		return d.arguments(at[0], at[1], at[2], at[3])
	}})
	s.settled(t)
	for _, f := range []struct {
		name  string
		slow  bool
		fault func(*servers, *testing.T) string
	}{
		{"hang behind an API that answers", false, (*servers).hang},
		{"killed", false, (*servers).crash},
		{"a standby hangs", false, (*servers).hangStandby},
		{"hang without a request", true, (*servers).hangIdle},
		{"nothing answers", true, (*servers).silence},
		{"slow prefill", true, (*servers).prefill},
		{"saturated", true, (*servers).saturate},
		{"the primary sleeps", true, (*servers).sleepPrimary},
		{"asleep or unloaded", true, (*servers).sleep},
	} {
		if quick && f.slow {
			continue
		}
		if !t.Run(f.name, func(t *testing.T) {
			outcome := "FAILED, see above\t"
			defer func() { *lines = append(*lines, fmt.Sprintf("%s\t%s\t%s\n", d.preset, f.name, outcome)) }()
			outcome = f.fault(s, t)
		}) {
			break // what follows would only wait for what is broken
		}
	}
}

// post sends JSON; the answer is to be closed.
func post(ctx context.Context, url string, body object) (*http.Response, error) {
	return postToHost(ctx, url, "", body)
}

// postToHost is post with a Host header; empty: that of the URL.
func postToHost(ctx context.Context, url, host string, body object) (*http.Response, error) {
	text, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	r.Host = host
	r.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(r)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("POST %s: %s: %s", url, resp.Status, readAll(resp.Body))
		_ = resp.Body.Close() // it is an error already
	}
	return resp, err
}

// inject changes how the engine of a host behaves.
func (s *servers) inject(t *testing.T, h *host, fault object) {
	t.Helper()
	resp, err := post(within(t), "http://"+s.engines[h.id].control+"/fault", fault)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close() // it has worked
}

// ask sends a request to a host's engine. over is closed when the answer has ended, or was cut.
func (s *servers) ask(t *testing.T, h *host, prompt string, limit int) (over <-chan struct{}) {
	e := s.engines[h.id]
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		resp, err := post(ctx, "http://"+e.api+s.path, s.body(prompt, limit))
		if err != nil {
			if !errors.As(err, new(*url.Error)) { // the engine is gone, or the test is over
				t.Errorf("no answer: %v", err)
			}
			return
		}
		_, _ = io.Copy(io.Discard, resp.Body) // it is cut when the engine is
		_ = resp.Body.Close()                 // as above
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	return done
}

// instances are all engines as the cluster sees them, by node.
func (s *servers) instances(t *testing.T) map[string]*pb.Instance {
	t.Helper()
	found := map[string]*pb.Instance{}
	err := s.client.Call(within(t), client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		reply, err := pb.NewGroupServiceClient(cc).ListGroups(ctx, &pb.ListGroupsRequest{})
		for _, in := range reply.GetInstances() {
			found[in.GetNodeId()] = in
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// settled waits until all engines are as they were at the start.
func (s *servers) settled(t *testing.T) {
	t.Helper()
	eventually(t, "healthy engines", func() error {
		all := s.instances(t)
		for _, h := range s.hosts {
			if state := all[h.id].GetState(); state != ready && (!s.cold || state != live) {
				return fmt.Errorf("%s: %v", h.id, all[h.id])
			}
		}
		return nil
	})
}

// primary waits until a node knows one that serves above an epoch. The cluster's client would show
// what it knows for a while.
func (s *servers) primary(t *testing.T, asked *host, above uint64) (*host, uint64) {
	t.Helper()
	var p *pb.Primary
	eventually(t, "a primary", func() error {
		reply, err := pb.NewGroupServiceClient(asked.conn).GetPrimary(within(t), &pb.GetPrimaryRequest{
			Level: pb.ReadLevel_READ_LEVEL_LINEARIZABLE,
		})
		p = reply.GetPrimary()
		if err == nil && (p.GetEpoch() <= above || p.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING) {
			err = errors.New(p.String())
		}
		return err
	})
	return s.as(t).host(p.GetNodeId()), p.GetEpoch()
}

// replaced waits for another primary and until the old one is a standby again. limit is for the
// first.
func (s *servers) replaced(t *testing.T, h *host, epoch uint64, begun time.Time, limit time.Duration) string {
	t.Helper()
	outcome := s.takenOver(t, h, epoch, begun, limit)
	s.settled(t)
	return outcome
}

// takenOver is the first half of replaced. The time in which the machine was late is not counted.
func (s *servers) takenOver(t *testing.T, h *host, epoch uint64, begun time.Time, limit time.Duration) string {
	t.Helper()
	before := s.late.Load()
	next, _ := s.primary(t, s.but(h)[0], epoch)
	took := time.Since(begun)
	if next == h {
		t.Errorf("%s serves again: it is what has failed", h.id)
	}
	if late := time.Duration(s.late.Load() - before); took > limit+late {
		t.Errorf("another serves after %v, want %v at most, and %v for a machine that was late", took, limit, late)
	}
	reason := s.ended(t, epoch)
	return fmt.Sprintf("replaced after %v, a standby again\t%s", took.Round(10*time.Millisecond), reason)
}

// ended is why an epoch has ended.
func (s *servers) ended(t *testing.T, epoch uint64) string {
	t.Helper()
	var reason string
	err := s.client.Call(within(t), client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		reply, err := pb.NewGroupServiceClient(cc).History(ctx, &pb.HistoryRequest{})
		for _, tr := range reply.GetTransitions() { // newest first
			if tr.GetEpoch() > epoch {
				reason = tr.GetReason()
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return reason
}
