// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/signals"
)

// suspendedStandbys waits until both standbys are suspended, eligible and no problem in status.
func suspendedStandbys(t *testing.T, r *realServers, mode adapter.Standby, above uint64) (*host, uint64) {
	t.Helper()
	primary, epoch := r.primary(t, r.hosts[0], above)
	ctl := hactl{t, []string{"--endpoints", strings.Join(r.endpoints(), ",")}}
	eventually(t, "two suspended standbys", func() error {
		all := r.instances(t)
		for _, h := range r.but(primary) {
			running, code := len(r.processes(h)) > 0, roleStatus(h, "/standby")
			if adapter.Suspended(all[h.id]) != mode ||
				running != (mode == adapter.StandbySleep) ||
				code != http.StatusOK {
				return fmt.Errorf("%s: %v, running: %v, /standby: %d", h.id, all[h.id], running, code)
			}
			if code := roleStatus(h, "/standby?awake=true"); code != http.StatusServiceUnavailable {
				return fmt.Errorf("/standby?awake=true of %s: %d", h.id, code)
			}
		}
		st, err := primary.status(within(t))
		if err != nil || len(st.GetProblems()) > 0 {
			return fmt.Errorf("status: %v, %w", st.GetProblems(), err)
		}
		return nil
	})
	got, want := ctl.ok("status"), fmt.Sprintf("2 of 2 eligible (%s: %s, ", r.but(primary)[0].id, mode)
	if !strings.Contains(got, want) {
		t.Errorf("status lacks %q:\n%s", want, got)
	}
	return primary, epoch
}

// moveAmongSuspended runs a switchover and a failover, and checks that a client is served after
// each.
func moveAmongSuspended(t *testing.T, r *realServers, mode adapter.Standby) {
	served := func() {
		t.Helper()
		if s := r.speak(within(t), r.hosts[0], 20, nil); s.err != nil || !s.done || s.pieces < 2 {
			t.Errorf("incomplete response: %+v", s)
		}
	}
	_, epoch := suspendedStandbys(t, r, mode, 0)
	served()
	hactl{t, []string{"--endpoints", strings.Join(r.endpoints(), ",")}}.ok("switchover", "default")
	primary, epoch := suspendedStandbys(t, r, mode, epoch)
	served()
	signals.Send(t, r.server(t, primary), syscall.SIGKILL)
	suspendedStandbys(t, r, mode, epoch)
	served()
}

func fakeClient() *realServers {
	return &realServers{
		sign: "HASTATE_SERVER", parts: []string{"-dialect"}, path: "/v1/completions", read: readLlama,
		body: func(tokens int) object {
			return object{"model": "fake-1b", "prompt": "Once upon a time", "max_tokens": tokens, "stream": true}
		},
	}
}

func fakeCommand(t *testing.T, dialect, address string, args ...string) []string {
	return append(
		[]string{
			enginePath, "-dialect", dialect, "-http", address, "-control", addresses(t, 1)[0], "-tokens-per-second",
			"0",
		},
		args...,
	)
}

func TestStandbyModes(t *testing.T) {
	t.Parallel()
	for mode, args := range map[adapter.Standby][]string{
		adapter.StandbySleep: {"-options", "enable-sleep-mode"},
		adapter.StandbyCold:  {"-load-time", "500ms"},
	} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			r := fakeClient()
			startFenced(
				t,
				r,
				false,
				[]string{"--instance-kind", "vllm", "--instance-standby", string(mode)},
				func(_, address string) []string {
					return fakeCommand(t, "vllm", address, args...)
				},
			)
			moveAmongSuspended(t, r, mode)
		})
	}
}

// TestColdStandbyFailsToStart: the switchover fails at the server's first exit and changes nothing.
func TestColdStandbyFailsToStart(t *testing.T) {
	t.Parallel()
	r, broken := fakeClient(), filepath.Join(t.TempDir(), "broken")
	startFenced(
		t,
		r,
		false,
		[]string{"--instance-kind", "vllm", "--instance-standby", "cold"},
		func(_, address string) []string {
			return append(
				[]string{"sh", "-c", `test -e "$0" && exit 3; exec "$@"`, broken},
				fakeCommand(t, "vllm", address)...,
			)
		},
	)
	primary, epoch := suspendedStandbys(t, r, adapter.StandbyCold, 0)
	if err := os.WriteFile(broken, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	err := r.switchOver(t)
	if err == nil || !strings.Contains(err.Error(), "exited during startup: terminated with exit code 3") {
		t.Fatalf("got %v, want the exit code", err)
	}
	if _, now := r.primary(t, primary, 0); now != epoch {
		t.Errorf("the epoch changed from %d to %d", epoch, now)
	}
	standby := r.but(primary)[0]
	eventually(t, "a stopped standby whose failure is in status", func() error {
		st, err := standby.status(within(t))
		in := r.instances(t)[standby.id]
		if adapter.Suspended(in) == "" || !strings.Contains(fmt.Sprint(st.GetProblems()), "exit code 3") {
			return fmt.Errorf("%v, %v, %w", in, st.GetProblems(), err)
		}
		return nil
	})
}

// TestColdStandbyRollout: a rollout starts each cold standby with the new version, and stops it at
// the end.
func TestColdStandbyRollout(t *testing.T) {
	t.Parallel()
	s := &servers{cluster: newCluster(t, options{nodeArgs: func(string) []string {
		return append([]string{"--instance-standby", "cold"},
			oneModel(addresses(t, 3), `[ "$1" != llama-broken ] || exit 3`)...)
	}})}
	ctl := hactl{t, []string{"--endpoints", strings.Join(s.endpoints(), ",")}}
	for i, v := range []string{"v1", "v2", "broken"} {
		ctl.ok("model", "register", "llama:"+v, "--digest", fmt.Sprintf("sha256:%064d", i+1))
	}
	allHave := func(version string) {
		t.Helper()
		eventually(t, "a primary and two cold standbys with "+version, func() error {
			primary, _ := s.primary(t, s.hosts[0], 0)
			for id, in := range s.instances(t) {
				m := in.GetModel()
				if m.GetVersion() != version ||
					m.GetDigest() == "" ||
					(adapter.Suspended(in) == "") != (id == primary.id) {
					return fmt.Errorf("%v", in)
				}
			}
			return nil
		})
	}
	allHave("v1")
	ctl.ok("group", "set", "default", "--model", "llama:v1")
	ctl.ok("rollout", "start", "default", "llama:v2", "--watch")
	allHave("v2")
	ctl.fails(1, []string{"rolled back", "exit code 3"}, "rollout", "start", "default", "llama:broken", "--watch")
	allHave("v2")
}

func TestLlamaCold(t *testing.T) {
	l := startLlamas(t, []string{"llama-server"}, func(folder string) []string {
		return []string{"--model", filepath.Join(folder, realModel+".gguf"), "--alias", realModel}
	}, "--instance-standby", "cold")
	moveAmongSuspended(t, l.realServers, adapter.StandbyCold)
}
