// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/signals"
)

// fenced is a cluster with default settings, whose model servers are on loopback behind gates.
type fenced struct{ *realServers }

// startFenced starts three nodes. command returns the environment and the command of a server. The
// test starts the servers if attached is set, and the nodes do otherwise.
func startFenced(
	t *testing.T,
	r *realServers,
	attached bool,
	args []string,
	command func(id, address string) []string,
) fenced {
	r.gates, r.apis = map[string]string{}, map[string]string{}
	r.servers = &servers{cluster: newCluster(t, options{nodeArgs: func(id string) []string {
		at := addresses(t, 2)
		r.gates[id], r.apis[id] = at[0], at[1]
		all := append([]string{"--gate-listen", at[0], "--instance-target", "http://" + at[1]}, args...)
		server := append([]string{r.sign + "=" + at[1]}, command(id, at[1])...)
		if !attached {
			return append(append(all, "--", "env"), server...)
		}
		p := start(t, proc.Spec{Name: "model server of " + id, Path: "/usr/bin/env", Args: server})
		t.Cleanup(func() { _ = p.Stop(patience) }) // SIGKILL would leave its subprocesses running
		return all
	}})}
	return fenced{r}
}

// roleStatus is the status code of a node's /primary or /standby, 0 if there is no response.
func roleStatus(h *host, path string) int {
	//nolint:noctx // the client has a timeout
	resp, err := (&http.Client{Timeout: patience}).Get("http://" + h.web + path)
	if err != nil {
		return 0
	}
	_ = resp.Body.Close() // only the status counts
	return resp.StatusCode
}

// waitWhole waits for a primary and two eligible standbys, and returns the primary.
func (f fenced) waitWhole(t *testing.T, above uint64) (primary *host, epoch uint64) {
	t.Helper()
	eventually(t, "a primary and two standbys", func() error {
		primary, epoch = f.primary(t, f.hosts[0], above)
		for _, h := range f.but(primary) {
			if code := roleStatus(h, "/standby"); code != http.StatusOK {
				return fmt.Errorf("/standby of %s: %d", h.id, code)
			}
		}
		return nil
	})
	return primary, epoch
}

// pids are the process IDs of all model servers, as text.
func (f fenced) pids(t *testing.T) string {
	t.Helper()
	var all []string
	for _, h := range f.hosts {
		all = append(all, f.all(t, h))
	}
	return fmt.Sprint(all)
}

// loseQuorum pauses the standbys' nodes until the primary has lost its lease, and for at least d.
func (f fenced) loseQuorum(t *testing.T, primary *host, d time.Duration) {
	t.Helper()
	for _, h := range f.but(primary) {
		send(t, h.node, syscall.SIGSTOP)
		defer send(t, h.node, syscall.SIGCONT)
	}
	begun := time.Now()
	eventually(t, "the end of the lease", func() error {
		if time.Since(begun) < d || roleStatus(primary, "/primary") != http.StatusServiceUnavailable {
			return errors.New("it is still the primary")
		}
		return nil
	})
}

// TestFenceGate: a vLLM that hanode has started with default settings is restarted only when it has
// failed.
func TestFenceGate(t *testing.T) {
	t.Parallel()
	f := startFenced(t, &realServers{
		sign: "HASTATE_SERVER", parts: []string{"-dialect"}, path: "/v1/completions", read: readLlama,
		body: func(tokens int) object {
			return object{
				"model":      "fake-1b",
				"prompt":     "Once upon a time",
				"max_tokens": min(tokens, 4000),
				"stream":     true,
			}
		},
	}, false, []string{"--instance-kind", "vllm", "--instance-timeout", realTimeout.String()},
		func(_, address string) []string {
			return []string{
				enginePath, "-dialect", "vllm", "-http", address, "-control", addresses(t, 1)[0], "-tokens-per-second",
				"20",
			}
		})
	f.drain(t, 100*time.Millisecond)
	f.waitWhole(t, 0)
	t.Run("status", func(t *testing.T) {
		ctl := hactl{t, []string{"--endpoints", strings.Join(f.endpoints(), ",")}}
		for format, wants := range map[string][]string{
			"table": {"voters: 3 of 3 reachable, 1 can be lost", "standbys of default: 2 of 2 eligible (n"},
			"json":  {`"can_lose": 1`, `"eligible": 2`},
		} {
			eventually(t, "redundancy in hactl status", func() error {
				got := strings.Join(strings.Fields(ctl.ok("status", "-o", format)), " ")
				if slices.ContainsFunc(wants, func(want string) bool { return !strings.Contains(got, want) }) {
					return errors.New(got)
				}
				return nil
			})
		}
	})
	before := f.pids(t)
	for _, fault := range []struct {
		name  string
		cause func(t *testing.T, primary *host, epoch uint64)
	}{
		{"switchover", func(t *testing.T, _ *host, _ uint64) {
			eventually(t, "a switchover", func() error { return f.switchOver(t) })
		}},
		{"quorum lost", func(t *testing.T, primary *host, _ uint64) { f.loseQuorum(t, primary, 0) }},
		{"node hangs", func(t *testing.T, primary *host, epoch uint64) {
			send(t, primary.node, syscall.SIGSTOP)
			defer send(t, primary.node, syscall.SIGCONT)
			f.primary(t, f.but(primary)[0], epoch)
		}},
	} {
		t.Run(fault.name, func(t *testing.T) {
			f.waitWhole(t, 0)
			stream := f.background(t, 160) // eight seconds, so it outlasts the fault
			primary, epoch := f.primary(t, f.hosts[0], 0)
			fault.cause(t, primary, epoch)
			if s := <-stream; s.err != nil {
				t.Errorf("the stream did not survive: %v", s.err)
			}
			f.waitWhole(t, epoch)
			if after := f.pids(t); after != before {
				t.Errorf("a healthy server was restarted: the processes were %s and are %s", before, after)
			}
		})
	}
	t.Run("server frozen", func(t *testing.T) {
		primary, epoch := f.waitWhole(t, 0)
		frozen := f.server(t, primary)
		signals.Send(t, frozen, syscall.SIGSTOP)
		f.primary(t, f.but(primary)[0], epoch)

		// Silence costs the role. It costs the process only after the prefill timeout.
		signals.Send(t, frozen, syscall.SIGCONT)
		f.waitWhole(t, epoch)
		if after := f.pids(t); after != before {
			t.Errorf("a server that paused was restarted: the processes were %s and are %s", before, after)
		}
	})
}
