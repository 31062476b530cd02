// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
)

// TestHAProxy drives the example for HAProxy, which has no more than `option httpchk GET /primary`,
// through failovers of each kind.
func TestHAProxy(t *testing.T) {
	t.Parallel()
	haproxy := program(t, "haproxy", "apt install haproxy")
	c := newCluster(t, options{models: true})
	front := addresses(t, 1)[0]
	config := filepath.Join(t.TempDir(), "haproxy.cfg")
	err := os.WriteFile(
		config,
		[]byte(c.balanced(read(t, filepath.Join(examples, "balancers/haproxy.cfg")), front)),
		0o600,
	)
	if err != nil {
		t.Fatal(err)
	}
	balancer := start(t, proc.Spec{Name: "haproxy", Path: haproxy, Args: []string{"-db", "-f", config}})
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("haproxy said:\n%s", balancer.Tail())
		}
	})
	c.follows(front)
	// So many failovers in a row are held up otherwise, until somebody has looked why.
	r := runProgram(
		t,
		[]string{"HACTL_ENDPOINTS=" + strings.Join(c.endpoints(), ",")},
		hactlPath,
		"group",
		"set",
		"--max-failovers",
		"0",
	)
	if r.code != 0 {
		t.Fatal(r)
	}

	const failovers, after = 10, 50
	faults := []struct {
		name  string
		stop  func(h *host)
		start func(h *host)
	}{
		{"model server killed", func(h *host) { kill(t, h.model) }, func(h *host) { c.startModel(h) }},
		{"node killed", func(h *host) { kill(t, h.node) }, func(h *host) { c.startNode(h) }},
		{"host killed", func(h *host) { kill(t, h.node, h.model) }, func(h *host) {
			c.startModel(h)
			c.startNode(h)
		}},
	}
	var noticed []time.Duration
	busy := 0
	for i := range failovers {
		f := faults[i%len(faults)]
		h, old := c.serves()
		f.stop(h)
		begin := time.Now()
		c.moved(h, old)
		served := time.Now()
		epoch := c.follows(front)
		late := time.Since(served)
		noticed = append(noticed, late)
		for n := 0; n < after; n++ {
			got, err := chatThrough(t.Context(), front)
			if err == nil && got == epoch {
				continue
			}
			// On a machine that is busy enough the lease is lost without our doing.
			busy++
			if c.changed(epoch) && busy < failovers {
				epoch, n = c.follows(front), -1
				continue
			}
			t.Fatalf("%s: request %d after HAProxy had noticed: epoch %d, not %d: %v", f.name, n+1, got, epoch, err)
		}
		t.Logf("%s: the new primary served after %v, HAProxy sent requests to it %v later",
			f.name, served.Sub(begin).Round(time.Millisecond), late.Round(time.Millisecond))
		f.start(h)
		c.isWhole()
	}
	slices.Sort(noticed)
	t.Logf("from the new primary to the first request that HAProxy sent to it: median %v, longest %v; "+
		"failovers that nobody had asked for: %d",
		noticed[failovers/2].Round(time.Millisecond), noticed[failovers-1].Round(time.Millisecond), busy)
}

// balanced is the example for this cluster: only its addresses are changed.
func (c *cluster) balanced(example, front string) string {
	c.t.Helper()
	out := strings.Replace(example, "bind :8000", "bind "+front, 1)
	for i, h := range c.hosts {
		_, port, _ := strings.Cut(h.web, ":")
		line := regexp.MustCompile(fmt.Sprintf(`server n%d \S+ port \d+`, i+1))
		if !line.MatchString(out) {
			c.t.Fatalf("the example has no line for server n%d:\n%s", i+1, example)
		}
		out = line.ReplaceAllString(out, fmt.Sprintf("server %s %s port %s", h.id, h.address, port))
	}
	return out
}

// follows waits until a balancer sends requests to the primary alone, and returns its epoch. It
// asks once for each server, as those that the balancer takes for healthy get one request after the
// other.
func (c *cluster) follows(front string) (epoch uint64) {
	c.t.Helper()
	eventually(c.t, "the balancer to follow", func() error {
		_, epoch = c.serving(0)
		for range c.hosts {
			if got, err := chatThrough(c.t.Context(), front); err != nil || got != epoch {
				return fmt.Errorf("epoch %d answered, not %d: %w", got, epoch, err)
			}
		}
		return nil
	})
	return epoch
}

// changed says whether an epoch is over, or ends within the time of a lease.
func (c *cluster) changed(epoch uint64) bool {
	c.t.Helper()
	deadline := time.Now().Add(5 * time.Second)
	for time.Now().Before(deadline) {
		if _, now := c.serving(0); now != epoch {
			return true
		}
	}
	return false
}

// chatThrough asks whoever a balancer sends it to, and returns the epoch under which it was
// answered.
func chatThrough(ctx context.Context, front string) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	body := `{"max_tokens":3,"messages":[{"role":"user","content":"hello"}]}`
	req, err := http.NewRequestWithContext(
		ctx,
		http.MethodPost,
		"http://"+front+"/v1/chat/completions",
		strings.NewReader(body),
	)
	if err != nil {
		return 0, err
	}
	resp, err := fresh.Do(req)
	if err != nil {
		return 0, err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return 0, errors.New(resp.Status + " " + readAll(resp.Body))
	}
	return strconv.ParseUint(resp.Header.Get("X-HA-Epoch"), 10, 64)
}
