// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bufio"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/node"
)

// oneAtATime are Ollamas that answer one request at a time, and count nothing.
type oneAtATime map[string]*fake.Engine

func (s oneAtATime) configure(tb testing.TB, c *node.Config) {
	tb.Helper()
	const model = "fake-1b:latest"
	e := fake.New(fake.Config{Dialect: "ollama", Slots: 1, Models: []string{model}, Listen: sockets.Listen})
	if err := e.Start(); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(e.Kill)
	<-e.Loaded()
	//nolint:noctx // it answers at once
	res, err := httpClient(tb).Post(e.URL()+"/api/generate", "application/json",
		strings.NewReader(`{"model":"`+model+`"}`))
	if err != nil {
		tb.Fatal(err)
	}
	_ = res.Body.Close() // the model is in memory
	s[c.NodeID] = e
	c.Gate.Listen = newAddress(tb)
	c.Instances = []node.InstanceConfig{{
		Group: hastate.DefaultGroup, Address: strings.TrimPrefix(e.URL(), "http://"),
		Attach: adapter.Config{
			Kind: "ollama", Target: e.URL(), Model: model, Interval: 100 * time.Millisecond,
			Stall:  adapter.Stall{Decode: 3 * time.Second, Prefill: 3 * time.Second, Idle: time.Second},
			Canary: adapter.Canary{Interval: 200 * time.Millisecond, Failures: 2, Blind: true},
			Hooks:  adapter.Hooks{Demote: []string{"true"}},
		},
	}}
}

// generate begins a stream at a gate. It returns what waits for so many more lines of it.
func generate(t *testing.T, gate string, tokens int) func(lines int) error {
	t.Helper()
	body := fmt.Sprintf(
		`{"model":"fake-1b:latest","prompt":"Once upon a time","options":{"num_predict":%d,"temperature":0}}`,
		tokens,
	)
	req, err := http.NewRequestWithContext(
		t.Context(),
		http.MethodPost,
		"http://"+gate+"/api/generate",
		strings.NewReader(body),
	)
	if err != nil {
		t.Fatal(err)
	}
	res, err := httpClient(t).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = res.Body.Close() }) // it was cut
	if res.StatusCode != http.StatusOK {
		t.Fatal(res.Status)
	}
	in := bufio.NewScanner(res.Body)
	return func(lines int) error {
		for i := range lines {
			if !in.Scan() {
				return fmt.Errorf("the stream ends after %d lines: %w", i, in.Err())
			}
		}
		return nil
	}
}

// A canary waits behind a long answer. While that flows through the gate the primary stays, and
// when it stops flowing another takes over.
func TestFailover_CanariesWait(t *testing.T) {
	// Not parallel: a forked hook briefly shares other tests' file locks, and their fake time would
	// not wait for it.
	synctest.Test(t, func(t *testing.T) {
		const perSecond = 20
		s := oneAtATime{}
		c := New(t, Options{NoInstances: true, Configure: func(cfg *node.Config) { s.configure(t, cfg) }})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		e := s[first.ID]
		if err := e.SetFault(fake.Fault{TokensPerSecond: perSecond}); err != nil {
			t.Fatal(err)
		}
		// moved is to whom the group has moved, and why.
		moved := func() (*Member, string) {
			next, _ := c.WaitPrimary(epoch)
			return next, replaced(t, next, epoch).GetReason()
		}
		read := generate(t, first.Node().GateAddress(), 100_000)
		if err := read(8 * perSecond); err != nil { // more than twice as long as canaries may fail
			next, reason := moved()
			t.Fatalf("%v: %s serves: %s", err, next.ID, reason)
		}
		if err := e.SetFault(fake.Fault{Hang: fake.HangEngine}); err != nil {
			t.Fatal(err)
		}
		if next, reason := moved(); next == first || !strings.Contains(reason, "made no progress") {
			t.Errorf("%s serves: %s", next.ID, reason)
		}
	})
}
