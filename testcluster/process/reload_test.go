// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/testutil/signals"
)

// reloadable is a cluster whose binary and config files can be replaced.
type reloadable struct {
	fenced
	dir string
}

func startReloadable(t *testing.T, settings string) reloadable {
	return startReloadableWith(t, options{program: hanodePath}, settings)
}

// startReloadableWith installs o.program, and starts the nodes from that link.
func startReloadableWith(t *testing.T, o options, settings string) reloadable {
	r := reloadable{dir: t.TempDir(), fenced: fenced{&realServers{
		sign: "HASTATE_SERVER", parts: []string{"-dialect"}, path: "/v1/completions", read: readLlama,
		gates: map[string]string{}, apis: map[string]string{},
		body: func(tokens int) object {
			return object{
				"model":      "fake-1b",
				"prompt":     "Once upon a time",
				"max_tokens": min(tokens, 4000),
				"stream":     true,
			}
		},
	}}}
	r.install(t, o.program)
	o.program = filepath.Join(r.dir, "hanode")
	o.nodeArgs = func(id string) []string {
		at := addresses(t, 2)
		r.gates[id], r.apis[id] = at[0], at[1]
		config := r.write(
			t,
			id,
			fmt.Sprintf("child: {command: [env, %q, %q, -dialect, vllm, -http, %q, -control, %q, "+
				"-tokens-per-second, '20']}\n%s\n",
				r.sign+"="+at[1], enginePath, at[1], addresses(t, 1)[0], settings),
		)
		return []string{
			"--config", config, "--gate-listen", at[0], "--instance-kind", "vllm", "--instance-target",
			"http://" + at[1], "--instance-timeout", "5s",
		}
	}
	r.servers = &servers{cluster: newCluster(t, o)}
	r.waitWhole(t, 0)
	return r
}

func contentOf(t *testing.T, path ...string) string {
	content, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

func (r reloadable) write(t *testing.T, name, content string) string {
	syscall.ForkLock.RLock() // a process that is forked now would keep the file busy
	defer syscall.ForkLock.RUnlock()
	path := filepath.Join(r.dir, name)
	if err := os.WriteFile(path, []byte(content), 0o700); err != nil {
		t.Fatal(err)
	}
	return path
}

func (r reloadable) newBinary(t *testing.T) string {
	return r.write(t, fmt.Sprint("hanode-", time.Now().UnixNano()), contentOf(t, hanodePath))
}

func (r reloadable) install(t *testing.T, binary string) {
	link := filepath.Join(r.dir, "hanode")
	if err := errors.Join(os.Symlink(binary, link+".new"), os.Rename(link+".new", link)); err != nil {
		t.Fatal(err)
	}
}

// reloadNode expects the error want, or none if that is empty.
func reloadNode(t *testing.T, h *host, want string, flags ...string) {
	t.Helper()
	got := runProgram(t, nil, hanodePath, append([]string{"reload", strconv.Itoa(h.node.Pid())}, flags...)...)
	if (got.code == 0) != (want == "") || !strings.Contains(got.stderr, want) {
		t.Fatalf("want %q: %v", want, got)
	}
}

func reloadAsNobody(t *testing.T, h *host) {
	binary, err := os.Open(hanodePath) // its directory is private
	if err != nil {
		t.Fatal(err)
	}
	defer binary.Close()
	cmd := exec.CommandContext(within(t), "/proc/self/fd/3", "reload", strconv.Itoa(h.node.Pid()))
	cmd.ExtraFiles, cmd.SysProcAttr = []*os.File{binary}, &syscall.SysProcAttr{
		Credential: &syscall.Credential{Uid: 65534, Gid: 65534},
	}
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "another user") {
		t.Errorf("a reload by another user: %v: %s", err, out)
	}
}

// reloadedFrom returns the PIDs of the reloaded nodes that run a binary.
func reloadedFrom(binary string) (pids []int) {
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		if exe, _ := os.Readlink(dir + "/exe"); exe != binary {
			continue
		}
		if args, _ := os.ReadFile(dir + "/cmdline"); strings.Contains(string(args), "--reloaded") {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			pids = append(pids, pid)
		}
	}
	return pids
}

// load streams through every gate, without retries, until stop is called.
func (r reloadable) load(t *testing.T, lengths ...int) (stop func()) {
	var clients sync.WaitGroup
	var stopped atomic.Bool
	var completed atomic.Int64
	stop = sync.OnceFunc(func() {
		stopped.Store(true)
		clients.Wait()
		t.Logf("%d complete streams", completed.Load())
	})
	t.Cleanup(stop)
	for _, h := range r.hosts {
		for _, tokens := range lengths {
			clients.Go(func() {
				for ; !stopped.Load(); completed.Add(1) {
					if s := r.speak(t.Context(), h, tokens, nil); s.err != nil || s.pieces < tokens {
						t.Errorf("a stream of %d tokens through %s: %d events, %v", tokens, h.id, s.pieces, s.err)
						return
					}
				}
			})
		}
	}
	return stop
}

func TestReload_RollingUpgradeUnderLoad(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string]string{
		"defaults": "",
		"balanced": "gate: {balance: spread, resume: always}",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startReloadable(t, settings)
			before, stop := r.pids(t), r.load(t, 2, 300) // the long streams span several reloads
			var binaries []string
			for round := range 2 {
				binaries = append(binaries, r.newBinary(t))
				r.install(t, binaries[round])
				for _, h := range r.hosts {
					began := time.Now()
					reloadNode(t, h, "")
					t.Logf("reloaded %s in %v", h.id, time.Since(began).Round(time.Millisecond))
				}
			}
			stop()
			if after := r.pids(t); after != before {
				t.Errorf("the model servers were %s and are %s", before, after)
			}
			eventually(t, "only the new binary", func() error {
				old, current := reloadedFrom(binaries[0]), reloadedFrom(binaries[1])
				if len(old) > 0 || len(current) != len(r.hosts) {
					return fmt.Errorf("old %v, new %v", old, current)
				}
				return nil
			})
			for i, signal := range []syscall.Signal{syscall.SIGHUP, syscall.SIGTERM, syscall.SIGKILL} {
				h := r.hosts[i]
				send(t, h.node, signal)
				if code := ended(t, h.node); code != 0 && signal != syscall.SIGKILL {
					t.Errorf("exit code %d after %v", code, signal)
				}
				eventually(t, "nothing left after "+signal.String(), func() error {
					servers, nodes := r.processes(h), reloadedFrom(binaries[1])
					if len(servers) > 0 || len(nodes) != 2-i {
						return fmt.Errorf("servers %v, nodes %v", servers, nodes)
					}
					return nil
				})
			}
		})
	}
}

// generatedTokens reads the counter of a host's model server.
func (r reloadable) generatedTokens(t *testing.T, h *host) float64 {
	t.Helper()
	res, err := http.Get("http://" + r.apis[h.id] + "/metrics") //nolint:noctx // it always responds
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	metrics, _ := io.ReadAll(res.Body)
	sample := regexp.MustCompile(`(?m)^vllm:generation_tokens_total.* (\S+)$`).FindSubmatch(metrics)
	if sample == nil {
		t.Fatalf("no counter in %s", metrics)
	}
	count, _ := strconv.ParseFloat(string(sample[1]), 64)
	return count
}

func TestReload_UnstreamedRequestsDoNotStartOver(t *testing.T) {
	t.Parallel()
	r := startReloadable(t, "gate: {balance: spread}")
	r.drain(t, 200*time.Millisecond)

	// The request takes 20 s.
	var client sync.WaitGroup
	var servedBy string
	defer client.Wait()
	client.Go(func() {
		body := object{"model": "fake-1b", "prompt": "Once upon a time", "max_tokens": 400}
		res, err := post(t.Context(), "http://"+r.gates[r.hosts[0].id]+r.path, body)
		if err != nil {
			t.Error(err)
			return
		}
		defer res.Body.Close()
		if text, err := io.ReadAll(res.Body); err != nil || res.StatusCode != http.StatusOK {
			t.Errorf("the client got %s, %v: %s", res.Status, err, text)
		}
		servedBy = res.Header.Get("X-HA-Server")
	})

	var busy *host
	eventually(t, "a server with the request", func() error {
		for _, h := range r.hosts {
			if r.generatedTokens(t, h) > 40 { // more than its canaries
				busy = h
				return nil
			}
		}
		return errors.New("all are idle")
	})
	reloadNode(t, busy, "")
	client.Wait()
	if servedBy != busy.id {
		t.Errorf("the request began on %s, and ended on %q", busy.id, servedBy)
	}
}

// TestReload_FromLastRelease reloads each node of a cluster at feature level 4 to this version and
// back, under load. In each mix of versions, the primary's model server is killed. No request may
// fail.
func TestReload_FromLastRelease(t *testing.T) {
	old := filepath.Join(buildRelease(t, lastRelease), "hanode")
	t.Parallel() // after the build, which would starve the clusters of other tests
	for name, settings := range map[string]string{
		"defaults": "",
		"balanced": "gate: {balance: spread, resume: always}",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startReloadableWith(t, options{program: old, dirs: level1Dirs(t)}, settings)
			awaitStatus(t, levelLine(feature.Level4), r.hosts...)
			stop, current := r.load(t, 2, 100), r.newBinary(t)
			reloadTo := func(binary string, h *host) {
				before := r.server(t, h)
				r.install(t, binary)
				reloadNode(t, h, "")
				if after := r.server(t, h); after != before {
					t.Errorf("the model server of %s was %d and is %d", h.id, before, after)
				}
			}
			for i, h := range r.hosts {
				reloadTo(current, h)
				awaitStatus(t, levelLine(feature.Baseline), h)
				if running := reloadedFrom(current); len(running) != i+1 {
					t.Fatalf("after %d reloads, the new binary runs as %v", i+1, running)
				}
				if primary, epoch := r.waitWhole(t, 0); i < len(r.hosts)-1 {
					signals.Send(t, r.server(t, primary), syscall.SIGKILL)
					r.waitWhole(t, epoch)
				}
			}
			for _, h := range r.hosts {
				reloadTo(old, h)
			}
			stop()
		})
	}
}

func TestReload_Refusals(t *testing.T) {
	t.Parallel()
	r := startReloadable(t, "gate: {resume: off}")
	h, _ := r.waitWhole(t, 0)
	before, config, stop := r.pids(t), contentOf(t, r.dir, h.id), r.load(t, 2)
	for bad, want := range map[string]string{
		"no_such_key: 1":              "no_such_key",
		"nice: 99":                    "nice 99",
		"api_listen: " + r.apis[h.id]: "address already in use",
	} {
		r.write(t, h.id, config+bad)
		reloadNode(t, h, want)
	}
	r.write(t, h.id, config)
	if os.Geteuid() == 0 {
		reloadAsNobody(t, h)
	}
	r.install(t, "/bin/false")
	reloadNode(t, h, "has crashed")
	// This one passes the check, and then crashes.
	r.install(
		t,
		r.write(t, "flaky",
			fmt.Sprintf("#!/bin/sh\nmkdir %q && exec %q \"$@\"\n", filepath.Join(r.dir, "checked"), hanodePath)),
	)
	reloadNode(t, h, "has crashed")
	r.install(t, hanodePath)
	h, _ = r.waitWhole(t, 0)
	stop()

	// A change of the command restarts the server, which a running stream would not survive.
	if after := r.pids(t); after != before {
		t.Errorf("the model servers were %s and are %s", before, after)
	}
	r.write(t, h.id, strings.Replace(contentOf(t, r.dir, h.id), "'20'", "'21'", 1))
	r.drain(t, 200*time.Millisecond)
	stream := r.background(t, 160)
	reloadNode(t, h, "did not finish or move")
	if s := <-stream; s.err != nil {
		t.Errorf("a refused reload cut a stream: %v", s.err)
	}
	stream = r.background(t, 300)
	reloadNode(t, h, "", "--force")
	if s := <-stream; s.err == nil {
		t.Error("a forced reload has spared a stream")
	}
}

// The streams cannot be resumed, so each runs on one server from start to end.
func TestReload_ThePrimaryStays(t *testing.T) {
	t.Parallel()
	r := startReloadable(t, "gate: {resume: off}")
	r.drain(t, 200*time.Millisecond)
	primary, epoch := r.waitWhole(t, 0)

	short := r.background(t, 300)
	endless := r.background(t, 4000)
	for range 2 {
		reloadNode(t, primary, "")
		var now *host
		if now, epoch = r.waitWhole(t, epoch); now != primary {
			t.Fatalf("the primary has moved from %s to %s", primary.id, now.id)
		}
	}
	if s := <-short; s.err != nil || s.pieces < 300 {
		t.Errorf("a stream got %d events through the reloads: %v", s.pieces, s.err)
	}
	if len(endless) > 0 {
		t.Fatalf("a stream has ended: %v", (<-endless).err)
	}

	// The first process still relays that stream, but only under this node's lease.
	hactl{t: t, flags: []string{"--endpoints", r.endpoints()[0]}}.says(nil, "switchover")
	if s := <-endless; s.err == nil {
		t.Error("an earlier process kept serving without a lease")
	}
}

func TestReload_Supervision(t *testing.T) {
	r := startReloadable(t, "")
	h, binary := r.hosts[0], r.newBinary(t)
	restarts := func(why string, do func(server int)) {
		server := r.server(t, h)
		do(server)
		eventually(t, "a restart after "+why, func() error {
			if lives(server) ||
				roleStatus(h, "/standby") != http.StatusOK && roleStatus(h, "/primary") != http.StatusOK {
				return errors.New("no new server is ready")
			}
			return nil
		})
	}
	restarts("a crash of an adopted server", func(server int) {
		reloadNode(t, h, "")
		signals.Send(t, server, syscall.SIGKILL)
	})
	restarts("a change of the command", func(int) {
		r.write(t, h.id, strings.Replace(contentOf(t, r.dir, h.id), "'20'", "'21'", 1))
		reloadNode(t, h, "")
	})
	hactl{t: t, flags: []string{"--endpoints", r.endpoints()[0]}}.says(
		[]string{"crashed", "its command or fence has changed"}, "history", "--local") // reloads keep both
	restarts("a change of the fence", func(int) {
		t.Setenv("HANODE_INSTANCE_FENCE", "kill")
		reloadNode(t, h, "", "--env")
	})
	r.install(t, binary)
	restarts("a reload with the kill fence", func(int) { reloadNode(t, h, "") })
	signals.Send(t, reloadedFrom(binary)[0], syscall.SIGKILL)
	if code := ended(t, h.node); code != 128+int(syscall.SIGKILL) {
		t.Errorf("exit code %d after a crash of the reloaded node", code)
	}
}
