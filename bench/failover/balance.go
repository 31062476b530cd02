// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/gguf"
)

// haproxyDefaults has a buffer that holds a whole request, which retries need. Without http-no-delay,
// the kernel would hold back the first token for 200 ms.
const haproxyDefaults = `global
  maxconn 400
  tune.bufsize 131072
defaults
  mode http
  timeout connect 1s
  timeout client 60s
  timeout server 60s
  retries 3
  retry-on all-retryable-errors
  option redispatch 1
  option http-buffer-request
  option http-no-delay
  option httpchk GET /health
  default-server check inter 1s fall 2 rise 1 on-marked-down shutdown-sessions
`

// settleTime lets the health checks of gates and HAProxy see a server that has started.
const settleTime = 2 * time.Second

// BalanceOptions select what Balance runs.
type BalanceOptions struct {
	// HAProxy is the program. With LlamaServer, real servers below their capacity replace Options.Model.
	HAProxy, LlamaServer string
	// Faults counts failed requests during faults instead of measuring speed.
	Faults bool
	// Overload runs only the overload scene.
	Overload bool
	// VLLM, if not nil, replaces Options.Model with real vLLM, and implies Overload.
	VLLM *ScriptedVLLM
}

// balanceRun is a cluster with HAProxy in front of the same servers.
type balanceRun struct {
	*cluster
	load workload
	// leastconn and hashed are HAProxy's addresses.
	leastconn, hashed string
	// avoided is a host whose gate gets no new requests, or nil.
	avoided atomic.Pointer[host]
	found   map[string]Served
}

// Balance compares balance: spread with the primary alone and with HAProxy. dir is an empty directory.
func Balance(ctx context.Context, o Options, dir string, b BalanceOptions) (map[string]Served, error) {
	r := &balanceRun{load: workload{conversations: 48, turns: 10, system: 2000, first: 4000, later: 200}, found: map[string]Served{}}
	server := func(h *host) []string { return append(slices.Clone(o.Model), h.ModelHTTP, "{name}-{version}") }
	if b.LlamaServer != "" {
		model := filepath.Join(dir, "model.gguf")
		if err := os.WriteFile(model, gguf.Tiny(1), 0o600); err != nil {
			return nil, fmt.Errorf("write the model: %w", err)
		}
		r.load = workload{conversations: 6, turns: 8, system: 100, first: 300, later: 40}
		server = func(h *host) []string {
			ip, port, _ := net.SplitHostPort(h.ModelHTTP) // start has joined them
			return []string{
				b.LlamaServer, "--model", model, "--alias", "{name}-{version}", "--host", ip, "--port", port,
				"--metrics", "--threads", "1", "--parallel", "4", "--ctx-size", "8192",
			}
		}
	}
	kind, slots, promptTokens := "llamacpp", imitatedSlots, 1200
	if b.VLLM != nil {
		kind, slots, promptTokens = "vllm", vllmSlots, 60 // the scripted model has a token for each letter
		server = func(h *host) []string { return b.VLLM.command(h, dir) }
	}
	g := gated{
		routes: "[{path: /spread, strip_path: true, balance: spread}, {path: /always, strip_path: true, balance: spread, resume: always}, " +
			"{path: /fair, strip_path: true, balance: spread, client: {key: 'header:X-Client', concurrent: 1000}}]",
		instance: func(c *cluster, h *host) []string {
			return append([]string{
				"--instance-kind", kind, "--instance-target", "http://" + h.ModelHTTP, "--instance-version", "chat:v1", "--",
				"sh", "-c", `echo $$ >"$0" && exec "$@"`, c.pidFile(h),
			}, server(h)...)
		},
	}
	return r.found, withGates(ctx, o, dir, g, func(c *cluster) (err error) {
		if r.cluster = c; b.Overload || b.VLLM != nil {
			return errors.Join(retry.Sleep(ctx, settleTime), r.overload(ctx, slots, promptTokens))
		}
		haproxy, err := r.startHAProxy(b.HAProxy)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, haproxy.Kill()) }()
		if err := retry.Sleep(ctx, settleTime); err != nil || !haproxy.Running() {
			return errors.Join(err, fmt.Errorf("start HAProxy: %s", haproxy.Tail()))
		} else if b.Faults {
			return r.injectFaults(ctx)
		}
		for name, next := range map[string]func() string{"primary": r.gates(""), "spread": r.gates("/spread"), "haproxy": only(r.leastconn), "haproxy-hash": only(r.hashed)} {
			r.record(name, r.load.run(ctx, next, func(n int) bool { return n < r.load.turns }))
		}
		if b.LlamaServer != "" {
			return ctx.Err()
		}
		return r.overload(ctx, slots, promptTokens)
	})
}

func (r *balanceRun) record(name string, s Served) {
	r.found[name] = s
	fmt.Fprintf(r.o.Progress, "%-24s %5.1f requests/s, first token %4.0f ms (longest %4.0f), %d of %d later turns cached, %d of %d failed %s\n",
		name, s.PerSecond, s.FirstTokenMs, s.LongestFirstTokenMs, s.CachedTurns, s.LaterTurns, s.Failed, s.Requests, s.FirstError)
}

func only(address string) func() string { return func() string { return "http://" + address } }

// gates picks a random gate for each request.
func (r *balanceRun) gates(route string) func() string {
	return func() string {
		h := r.Hosts[rand.N(hosts)] //nolint:gosec // not a secret
		if h == r.avoided.Load() {
			h = r.survivor(h)
		}
		return "http://" + h.Gate + route
	}
}

func (r *balanceRun) startHAProxy(program string) (*proc.Process, error) {
	ports, err := proc.Ports(2)
	if err != nil {
		return nil, err
	}
	r.leastconn, r.hashed = fmt.Sprint("127.0.0.1:", ports[0]), fmt.Sprint("127.0.0.1:", ports[1])
	config, path := []byte(haproxyDefaults), filepath.Join(r.dir, "haproxy.cfg")
	for address, algorithm := range map[string]string{r.leastconn: "leastconn", r.hashed: "hdr(X-Conversation)"} {
		config = fmt.Appendf(config, "listen %s\n  bind %[1]s\n  balance %s\n", address, algorithm)
		for _, h := range r.Hosts {
			config = fmt.Appendf(config, "  server %s %s\n", h.ID, h.ModelHTTP)
		}
	}
	if err := os.WriteFile(path, config, 0o600); err != nil {
		return nil, err
	}
	return proc.Start(proc.Spec{Name: "HAProxy", Path: program, Args: []string{"-db", "-f", path}})
}
