// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"text/tabwriter"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/gguf"
)

var nodejsPath = flag.String("nodejs", "", "Node.js program for TestClients; empty: the test is skipped")

const clientRoutes = `
gate:
  buffer_text: true
  routes:
    - {path: /always, strip_path: true, resume: always}
    - {resume: auto}
`

// TestClients interrupts the requests of real SDKs (testcluster/clients) to real model servers.
// With `resume: always` every response must be whole. With `auto`, one that cannot be continued may
// instead end in an error. None may be wrong.
func TestClients(t *testing.T) {
	if *nodejsPath == "" || *llamaServerPath == "" || *ollamaPath == "" {
		t.Skip("it needs the SDKs, llama.cpp and Ollama: use make test-clients")
	}
	for _, server := range []string{"llamacpp", "ollama"} {
		for _, fault := range []clientFault{
			{"server-killed", syscall.SIGKILL, false},
			{"host-killed", syscall.SIGKILL, true},
			{"host-hung", syscall.SIGSTOP, true},
		} {
			t.Run(server+"-"+fault.name, func(t *testing.T) {
				judgeClients(t, startScripted(t, server).interrupt(t, server, fault))
			})
		}
	}
}

// clientFault is a signal to all processes of the primary's server, and optionally to its node.
type clientFault struct {
	name   string
	signal syscall.Signal
	node   bool
}

// scriptedCluster is three nodes whose servers run gguf.Scripted. The maps are by node ID.
type scriptedCluster struct {
	*cluster
	gates  map[string]string
	relays map[string]*stallingRelay
}

// serverMark, followed by the server's address, is in the environment of all processes of a server.
const serverMark = "HASTATE_SERVER="

func startScripted(t *testing.T, server string) *scriptedCluster {
	const model = realModel + ":" + realTag
	dir := t.TempDir()
	config, weights := filepath.Join(dir, "hanode.yaml"), filepath.Join(dir, "scripted.gguf")
	for path, data := range map[string][]byte{config: []byte(clientRoutes), weights: gguf.Scripted()} {
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var digest string
	if server == "ollama" {
		digest = createModelWithTemplate(t, dir, gguf.Scripted(), gguf.ScriptedOllamaTemplate)
	}
	c := &scriptedCluster{gates: map[string]string{}, relays: map[string]*stallingRelay{}}
	// With the long lease of wan, the test's own load causes no second failover.
	c.cluster = newCluster(t, options{profile: election.Wan.Name, nodeArgs: func(id string) []string {
		at := addresses(t, 2)
		api := at[1]
		c.gates[id], c.relays[id] = at[0], newStallingRelay(t, api)
		args := []string{
			"--config", config, "--gate-listen", c.gates[id], "--instance-kind", server, "--instance-model", model,
			"--instance-target", "http://" + api, "--instance-address", c.relays[id].Listener.Addr().String(),
			"--", "env", serverMark + api,
		}
		if server == "ollama" {
			return slices.Concat(args, environment(dir), []string{"OLLAMA_HOST=" + api, *ollamaPath, "serve"})
		}
		_, port, _ := net.SplitHostPort(api)
		return append(
			args,
			"HOME="+dir,
			*llamaServerPath,
			"--model",
			weights,
			"--alias",
			model,
			"--port",
			port,
			"--metrics",
			"--offline",
			"--threads",
			"1",
			"--embeddings",
			"--pooling",
			"last",
		)
	}})
	if server == "ollama" {
		ha := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
		ha.ok("model", "register", model, "--digest", digest)
		ha.ok("group", "set", "--model", model)
	}
	c.ready(len(c.hosts))
	return c
}

// clientReport is a line that run.js prints. State goes from waiting to ready to whole, error or
// wrong.
type clientReport struct {
	ID, Mode, API, State, Detail string
	NeedsHold                    bool
}

// latestReports returns the newest report of each request, sorted by ID.
func latestReports(output string) []clientReport {
	latest := map[string]clientReport{}
	for line := range strings.Lines(output) {
		var r clientReport
		if json.Unmarshal([]byte(line), &r) == nil {
			latest[r.ID] = r
		}
	}
	return slices.SortedFunc(maps.Values(latest), func(a, b clientReport) int { return strings.Compare(a.ID, b.ID) })
}

// interrupt sends all requests to a standby's gate, injects the fault when each has reached its
// cut, and returns their outcomes.
func (c *scriptedCluster) interrupt(t *testing.T, server string, fault clientFault) []clientReport {
	primary, _ := c.serving(0)
	relay, gate := c.relays[primary.id], "http://"+c.gates[c.but(primary)[0].id]
	relay.armed.Store(true)
	var output lockedBuffer
	clients := start(t, proc.Spec{
		Name: "SDKs", Path: *nodejsPath, Output: &output,
		Args: []string{"../clients/run.js", server, "default=" + gate, "always=" + gate + "/always"},
	})
	eventually(t, "all requests at their cuts", func() error {
		reports := latestReports(output.String())
		if len(reports) == 0 {
			return fmt.Errorf("no request was sent: %s", output.String())
		}
		for _, r := range reports {
			if r.State != "waiting" && r.State != "ready" {
				t.Fatalf("%s ended before the fault: %s %s", r.ID, r.State, r.Detail)
			}
			if _, stalled := relay.stalled.Load(r.ID); !stalled || r.State != "ready" {
				return fmt.Errorf("%s: the client is %s, and the server has reached the cut: %t",
					r.ID, r.State, stalled)
			}
		}
		return nil
	})

	c.inject(t, primary, fault)
	if code := ended(t, clients); code != 0 {
		t.Fatalf("run.js exited with code %d:\n%s", code, clients.Tail())
	}
	return latestReports(output.String())
}

// inject signals the processes of a host.
func (c *scriptedCluster) inject(t *testing.T, victim *host, fault clientFault) {
	relay := c.relays[victim.id]
	processes := marked(serverMark + relay.upstream)
	if fault.node {
		send(t, victim.node, fault.signal)
	}
	for _, line := range processes {
		pid, err := strconv.Atoi(strings.Fields(line)[0])
		if err != nil {
			t.Fatal(err)
		}
		_ = syscall.Kill(pid, fault.signal) // it may have exited with its parent
	}
	if fault.signal == syscall.SIGKILL {
		relay.drop()
	}
}

// judgeClients checks the outcomes and logs how many responses were whole.
func judgeClients(t *testing.T, reports []clientReport) {
	sent, whole := map[string]int{}, map[[2]string]int{}
	for _, r := range reports {
		if allowed := r.State == "error" && r.Mode == "default" && r.NeedsHold; r.State != "whole" && !allowed {
			t.Errorf("%s: %s: %s", r.ID, r.State, r.Detail)
		}
		for _, row := range []string{r.API, "total"} {
			if r.Mode == "default" {
				sent[row]++
			}
			if r.State == "whole" {
				whole[[2]string{row, r.Mode}]++
			}
		}
	}
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "client\trequests\twhole by default\twhole with always")
	for _, row := range slices.Sorted(maps.Keys(sent)) {
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\n",
			row, sent[row], whole[[2]string{row, "default"}], whole[[2]string{row, "always"}])
	}
	_ = w.Flush() // it is in memory
	t.Logf("\n%s", table.String())
}
