// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
)

// engines are model servers that stream completions: one beside each node.
type engines struct {
	tb   testing.TB
	mode resume.Mode
	all  map[string]*fake.Engine
	// dialect is the server to imitate, by default vLLM.
	dialect string
	// slots is how many requests each runs at once, by default 64.
	slots int
}

func (s *engines) configure(c *node.Config) {
	e := fake.New(fake.Config{
		Dialect: cmp.Or(s.dialect, "vllm"),
		Listen:  sockets.Listen,
		Slots:   cmp.Or(s.slots, 64),
		Fault:   fake.Fault{TokensPerSecond: 50},
	})
	if err := e.Start(); err != nil {
		s.tb.Fatal(err)
	}
	s.tb.Cleanup(func() {
		e.Kill()
		<-e.Done()
	})
	<-e.Loaded()
	s.all[c.NodeID] = e
	c.Gate.Listen = newAddress(s.tb)
	c.Gate.Routes = []proxy.Route{{Resume: s.mode}}
	c.Instances[0].Address = strings.TrimPrefix(e.URL(), "http://")
}

// ask streams one answer and returns how it is not the one that the model makes. running counts
// those of which something has arrived.
func (s *engines) ask(ctx context.Context, client *http.Client, gate, prompt string, running *atomic.Int64) error {
	const limit = 60
	body := fmt.Sprintf(`{"prompt":%q,"temperature":0,"max_tokens":%d,"stream":true}`, prompt, limit)
	req, err := http.NewRequestWithContext(
		ctx,
		http.MethodPost,
		"http://"+gate+"/v1/completions",
		strings.NewReader(body),
	)
	if err != nil {
		return err
	}
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	var got strings.Builder
	var last string
	scanner := bufio.NewScanner(res.Body)
	for scanner.Scan() {
		data, ok := strings.CutPrefix(scanner.Text(), "data: ")
		if !ok {
			continue
		}
		var c struct{ Choices []struct{ Text string } }
		last = data
		if json.Unmarshal([]byte(data), &c) == nil && len(c.Choices) == 1 {
			if got.Len() == 0 {
				running.Add(1)
				defer running.Add(-1)
			}
			got.WriteString(c.Choices[0].Text)
		}
	}
	if err := scanner.Err(); err != nil || last != "[DONE]" {
		return fmt.Errorf("%s, the answer ends with %q: %w", res.Status, last, errors.Join(err, io.ErrUnexpectedEOF))
	}
	if want := fake.Text(fake.DefaultModel, prompt, limit); got.String() != want {
		return fmt.Errorf("the answer is %q, not %q", got.String(), want)
	}
	return nil
}

// With resume no client notices that the host of the primary is lost, whatever it was waiting for.
func TestGate_HostLost_Resume(t *testing.T) {
	t.Parallel()
	for _, mode := range []resume.Mode{resume.Same, resume.Any} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				resumeAfterHostLost(t, mode)
			})
		})
	}
}

func resumeAfterHostLost(t *testing.T, mode resume.Mode) {
	t.Helper()
	s := &engines{tb: t, mode: mode, all: map[string]*fake.Engine{}}
	c := New(t, Options{Configure: s.configure})
	c.WaitReady()
	first, epoch := c.WaitPrimary(0)
	gates := gatesOf(c.Others(first))
	client := httpClient(t)
	const clients = 12
	var running, whole atomic.Int64
	var over atomic.Bool
	failed := make(chan error, clients)
	var wg sync.WaitGroup
	ctx := within(t)
	for i := range clients {
		wg.Go(func() {
			for round := 0; !over.Load(); round++ {
				err := s.ask(ctx, client, gates[i%len(gates)], fmt.Sprint("question ", i, " ", round), &running)
				if err != nil {
					failed <- fmt.Errorf("client %d, round %d: %w", i, round, err)
					return
				}
				whole.Add(1)
			}
		})
	}
	wait.Until(t, Patience, func() error {
		if n := running.Load(); n < clients/2 && len(failed) == 0 {
			return fmt.Errorf("%d streams run", n)
		}
		return nil
	})
	first.Crash()
	s.all[first.ID].Kill()
	first.Instance.Kill()
	c.WaitPrimary(epoch)
	after := whole.Load()
	wait.Until(t, Patience, func() error {
		if n := whole.Load(); n < after+clients && len(failed) == 0 {
			return fmt.Errorf("%d answers since the failover", n-after)
		}
		return nil
	})
	over.Store(true)
	wg.Wait()
	close(failed)
	for err := range failed {
		t.Errorf("%v; failovers: %q", err, reasons(c, epoch))
	}
	t.Logf("%d answers", whole.Load())
}
