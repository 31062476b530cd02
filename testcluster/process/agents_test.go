// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/gguf"
)

var agentsPython = flag.String("agents-python", "",
	"Python with the OpenAI Agents SDK; empty: TestAgentConversations is skipped")

// TestAgentConversations kills the primary's host five times, each time while it serves a request
// of both agents in python/tests/agents_sdk.py. They use the gate of a witness, and do not retry.
func TestAgentConversations(t *testing.T) {
	if *agentsPython == "" || *llamaServerPath == "" {
		t.Skip("it needs the SDK and llama.cpp: use make test-agents")
	}
	dir := t.TempDir()
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	weights, keys := write("scripted.gguf", gguf.Scripted()), write("keys",
		[]byte("alice: key-of-alice\nbob: key-of-bob\n"))
	gate, relays := "", map[string]*stallingRelay{}
	c := newCluster(t, options{profile: election.Wan.Name, nodeArgs: func(id string) []string {
		at := addresses(t, 2)
		args := []string{"--gate-listen", at[0], "--gate-store-responses", "--gate-api-keys-file", keys}
		if id == "n3" {
			gate = "http://" + at[0]
			return args
		}
		relays[id] = newStallingRelay(t, at[1])
		_, port, _ := net.SplitHostPort(at[1])
		return append(
			args,
			"--instance-kind",
			"llamacpp",
			"--instance-target",
			"http://"+at[1],
			"--instance-address",
			relays[id].Listener.Addr().String(),
			"--",
			"env",
			serverMark+at[1],
			"HOME="+dir,
			*llamaServerPath,
			"--model",
			weights,
			"--alias",
			"scripted",
			"--port",
			port,
			"--metrics",
			"--offline",
			"--threads",
			"1",
			"--parallel",
			"3",
			"--ctx-size",
			"24576",
		)
	}})
	c.ready(2)
	primary, epoch := c.serving(0)
	endpoints := strings.Join(c.endpoints(), ",")
	ha := hactl{t, []string{"--endpoints", endpoints}}
	ha.ok("group", "set", "--max-failovers", "0")
	agents := start(t, proc.Spec{Name: "agents", Path: "env", Args: []string{
		"PYTHONPATH=../../python/src", "OPENAI_AGENTS_DISABLE_TRACING=1", "no_proxy=*", *agentsPython,
		"../../python/tests/agents_sdk.py", gate, endpoints, dir,
	}})
	for round := range 5 {
		eventually(t, "a standby", func() error { return checkStandby(t, c.but(primary, c.host("n3"))[0]) })
		relay := relays[primary.id]
		awaitAgents := func(what string, done func(name string) bool) {
			eventuallyWithin(t, applicationTimeout, what, func() error {
				if !agents.Running() {
					t.Fatalf("the agents exited before kill %d:\n%s", round+1, agents.Tail())
				} else if !done("by-id") || !done("by-session") {
					return fmt.Errorf("before kill %d:\n%s", round+1, agents.Tail())
				}
				return nil
			})
		}
		awaitAgents("the turn to cut", func(name string) bool {
			_, err := os.Stat(filepath.Join(dir, name+strconv.Itoa(round)))
			return err == nil
		})
		relay.stalled.Clear()
		relay.armed.Store(true)
		write(strconv.Itoa(round), nil)
		awaitAgents("requests at their cut", func(name string) bool {
			_, stalled := relay.stalled.Load(name)
			return stalled
		})
		if round%2 == 1 && c.leader() != primary { // these kills also take the Raft leader
			ha.ok("leader", "transfer", "--to", primary.id)
		}
		servers, victim := marked(serverMark+relay.upstream), primary
		send(t, victim.node, syscall.SIGKILL)
		for _, line := range servers {
			if pid, err := strconv.Atoi(strings.Fields(line)[0]); err == nil {
				_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited with its parent
			}
		}
		relay.armed.Store(false)
		primary, epoch = c.serving(epoch)
		c.startNode(victim)
	}
	pollFor(applicationTimeout, func() bool { return !agents.Running() }) // the last turns are real inference
	if code := ended(t, agents); code != 0 {
		t.Errorf("the agents exited with code %d", code)
	}
	t.Log("\n" + agents.Tail())
}

func checkStandby(t *testing.T, h *host) error {
	req, err := http.NewRequestWithContext(within(t), http.MethodGet, "http://"+h.web+"/standby", nil)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", h.id, readAll(res.Body))
	}
	return nil
}
