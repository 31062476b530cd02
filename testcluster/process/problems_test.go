// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

// steadyFor is how long status must keep to its one line. The consequences of a fault appear within
// the fleet's lease.
const steadyFor = 20 * time.Second

var problemLine = regexp.MustCompile(`(?m)^problem: .*$`)

// troubledFleet has three models on two hosts, a witness, and clients at an application gate. Faults
// hit the second host, the victim.
type troubledFleet struct {
	localFleet
	t *testing.T
	// victims are the nodes of the victim, and disk has their data.
	victims []*proc.Process
	disk    string
	// control is where the victim's server of chat takes faults.
	control string
	// noStart is a file. While it exists, that server exits at its start.
	noStart string
}

var fleetFaults = []struct {
	code   problem.Code
	inject func(*troubledFleet)
}{
	{problem.DiskFull, (*troubledFleet).fillDisk},
	{problem.HostUnreachable, (*troubledFleet).loseHost},
	{problem.ServerSlow, func(f *troubledFleet) { f.setFault(`{"tokens_per_second": 10}`) }},
	{problem.ServerCrashLoop, (*troubledFleet).breakStart},
}

func TestProblems_OneLineForEachCause(t *testing.T) {
	for _, fault := range fleetFaults {
		t.Run(string(fault.code), func(t *testing.T) {
			f := startTroubledFleet(t)
			fault.inject(f)

			var since time.Time
			var lines []string
			eventuallyWithin(t, 5*time.Minute, "one steady line", func() error {
				_ = retry.Sleep(t.Context(), time.Second) // each status asks all nodes
				r := f.run("status", "--check")
				lines = problemLine.FindAllString(r.stdout, -1)
				if r.code != 7 || len(lines) != 1 || !strings.HasSuffix(lines[0], "["+string(fault.code)+"]") {
					if len(lines) > 0 {
						t.Logf("meanwhile: %q", lines)
					}
					since = time.Time{}
					return errors.New(r.String())
				}
				if since.IsZero() {
					since = time.Now()
				}
				if time.Since(since) < steadyFor {
					return errors.New(r.String())
				}
				return nil
			})
			wide := f.run("status", "-o", "wide").stdout
			t.Logf("%s, with %d related", lines[0], strings.Count(wide, "  related: "))
		})
	}
}

func startTroubledFleet(t *testing.T) *troubledFleet {
	at := newAddresses()
	f := &troubledFleet{t: t, disk: smallDisk(t), noStart: filepath.Join(t.TempDir(), "no-start")}
	if err := syscall.Mount("tmpfs", f.disk, "tmpfs", syscall.MS_REMOUNT, "size=2g"); err != nil {
		t.Fatal(err)
	}

	models := object{}
	for _, name := range []string{"chat", "code", "vision"} {
		const script = `test ! -e "$NO_START" && exec "$@" -http $HTTP -control $CONTROL -tokens-per-second 200`
		perHost := object{}
		for i, host := range at[:2] {
			own := addresses(t, 2)
			env := object{"HTTP": own[0], "CONTROL": own[1]}
			if name == "chat" && i == 1 {
				f.control = own[1]
				env["NO_START"] = f.noStart
			}
			perHost[host] = object{"target": "http://" + own[0], "env": env}
		}
		models[name] = object{
			"preset": "vllm", "model": name, "verbatim": true, "allow_exposed": true, "per_host": perHost,
			"command": []string{"sh", "-c", script, "sh", enginePath, "-models", name},
		}
	}
	// With the long lease of wan, the test's own load causes no failover.
	text, err := yaml.Marshal(object{"hosts": at[:2], "witness": at[2], "profile": "wan", "models": models})
	if err != nil {
		t.Fatal(err)
	}
	f.localFleet = initFleetFile(t, hactlPath, at, string(text))

	f.startHost(at[0], hanodePath, memdir.New(t))
	f.startHost(at[2], hanodePath, memdir.New(t))
	f.victims = f.startHost(at[1], hanodePath, f.disk)
	url := f.startAppGate(t, hanodePath)
	eventuallyWithin(t, startTimeout, "all servers", func() error {
		r := f.run("status", "--wait", "10s")
		if r.code != 0 || strings.Count(r.stdout, " serving ") < 6 {
			return errors.New(r.String())
		}
		return nil
	})
	f.startClients(url)
	return f
}

// run runs hactl as the administrator, at the first host.
func (f *troubledFleet) run(args ...string) result {
	return runProgram(f.t, nil, hactlPath, append(args,
		"--endpoints", f.at[0]+":7001",
		"--tls-ca", filepath.Join(f.dir, "ca.pem"),
		"--tls-cert", filepath.Join(f.dir, "admin.pem"),
		"--tls-key", filepath.Join(f.dir, "admin.key"),
	)...)
}

// startHost runs a host's nodes, with their data in a directory.
func (f *troubledFleet) startHost(host, hanode, data string) (nodes []*proc.Process) {
	own := filepath.Join(f.dir, host)
	servers, _ := filepath.Glob(filepath.Join(own, "*", "hanode.yaml")) // the pattern is valid
	for _, config := range append(servers, filepath.Join(own, "hanode.yaml")) {
		name := filepath.Base(filepath.Dir(config))
		nodes = append(nodes, start(f.t, proc.Spec{
			Name: host + " " + name,
			Path: hanode,
			Args: []string{"run", "--config", config, "--data-dir", filepath.Join(data, name)},
		}))
	}
	return nodes
}

// startClients streams completions of chat until the test ends.
func (f *troubledFleet) startClients(url string) {
	var clients sync.WaitGroup
	f.t.Cleanup(clients.Wait)
	gate := upFleet{url: url, key: f.key}
	complete := func(ctx context.Context) {
		body := fmt.Sprintf(`{"model":"chat","prompt":"%d","max_tokens":20,"stream":true}`, time.Now().UnixNano())
		if res, err := gate.request(ctx, http.MethodPost, "/v1/completions", body); err == nil {
			_, _ = io.Copy(io.Discard, res.Body) // other tests judge the responses
			_ = res.Body.Close()
		}
	}
	for range 3 {
		clients.Go(func() {
			for retry.Sleep(f.t.Context(), 200*time.Millisecond) == nil {
				complete(f.t.Context())
			}
		})
	}
}

func (f *troubledFleet) setFault(fault string) {
	_ = expectOK(f.t.Context(), http.MethodPost, "http://"+f.control+"/fault", fault) // a crash has no response
}

// fillDisk also writes to the cluster, because the files that exist have some room left.
func (f *troubledFleet) fillDisk() {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(f.disk, &fs); err != nil {
		f.t.Fatal(err)
	}
	used := fmt.Sprintf("nr_blocks=%d", fs.Blocks-fs.Bfree+256)
	if err := syscall.Mount("tmpfs", f.disk, "tmpfs", syscall.MS_REMOUNT, used); err != nil {
		f.t.Fatal(err)
	}

	value := strings.Repeat("x", 60<<10)
	eventuallyWithin(f.t, startTimeout, "a write to fail", func() error {
		fill(f.t, f.disk) // again, because the nodes release their ballast
		r := f.run("session", "put", "filler", value, "--group", "chat")
		for _, node := range f.victims {
			if !strings.Contains(node.Tail(), "storage is stalled") {
				return fmt.Errorf("the last write: %s", r.stderr)
			}
		}
		return nil
	})
}

// loseHost freezes the victim's nodes, so that they neither respond nor refuse.
func (f *troubledFleet) loseHost() {
	for _, node := range f.victims {
		send(f.t, node, syscall.SIGSTOP)
		f.t.Cleanup(func() { send(f.t, node, syscall.SIGCONT) })
	}
}

func (f *troubledFleet) breakStart() {
	if err := os.WriteFile(f.noStart, nil, 0o600); err != nil {
		f.t.Fatal(err)
	}
	f.setFault(`{"crash": true}`)
}
