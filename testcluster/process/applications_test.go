// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/hastate/hastate/internal/testutil/gguf"
	"github.com/hastate/hastate/internal/testutil/signals"
)

var runApplications = flag.Bool("applications", false, "run TestApplications")

const (
	// idleTimeout replaces the applications' own, of minutes, in the scene with a slow tool call.
	idleTimeout = 15 * time.Second
	// passageWords is the length of each part of a scripted response.
	passageWords = 12
)

// applicationScene is what happens to the response in which the model reasons, writes text and
// calls a tool.
type applicationScene struct {
	name string
	// cut is the word after which the server is killed.
	cut  string
	idle time.Duration
}

// TestApplications gives real coding agents a task through a cluster with the settings of `hactl
// init`, except for stall.idle. None may notice that its server is killed, or time out on a slow
// tool call.
func TestApplications(t *testing.T) {
	if !*runApplications {
		t.Skip("it needs the coding agents, llama.cpp and vLLM: use make test-applications")
	}
	t.Run("llamacpp", func(t *testing.T) { testApplications(t, "llamacpp", agentLlama(t)) })
	t.Run("vllm", func(t *testing.T) {
		_, command := scriptedVLLM.prepare(t)
		testApplications(t, "vllm", command)
	})
	t.Run("deepseek", func(t *testing.T) {
		server := scriptedVLLM
		server.family = `{"template": "deepseekv4_1_flash.jinja", "end": "<｜end▁of▁sentence｜>",
			"special": ["<｜User｜>", "<｜Assistant｜>", "｜DSML｜"]}`
		server.flags = "--enforce-eager --enable-auto-tool-choice --reasoning-parser deepseek_v41 " +
			"--tool-call-parser deepseek_v41"
		_, command := server.prepare(t)
		testApplications(t, "vllm", command)
	})
}

// agentLlama returns the command of a llama-server that writes its pid as a scripted server does.
func agentLlama(t *testing.T) []string {
	dir := t.TempDir()
	model, program := filepath.Join(dir, "agent.gguf"), filepath.Join(dir, "llama-server")
	script := fmt.Sprintf("#!/bin/sh\necho $$ >\"$SCRIPT_DIR/pid\"\nHOME='%s' exec '%s' \"$@\"\n",
		dir, *llamaServerPath)
	err := errors.Join(os.WriteFile(model, gguf.Agent(), 0o600), os.WriteFile(program, []byte(script), 0o700))
	if err != nil {
		t.Fatal(err)
	}
	return []string{
		program, "--model", model, "--alias", realModel, "--host", "127.0.0.1", "--port", serverPort,
		"--metrics", "--offline", "--threads", "1", "--parallel", "8", "--ctx-size", "65536",
	}
}

func testApplications(t *testing.T, preset string, command []string) {
	relays := map[scriptedHost]*pacingRelay{}
	c := startInitCluster(t, initSettings, preset, command, func(h scriptedHost, witness bool) []string {
		var keys strings.Builder
		for _, a := range applications {
			fmt.Fprintf(&keys, "%s: %s\n", a.name, applicationKey(a.name))
		}
		if err := os.WriteFile(filepath.Join(h.dir, "client-keys"), []byte(keys.String()), 0o600); err != nil {
			t.Fatal(err)
		}
		if witness {
			return nil
		}
		relays[h] = newPacingRelay(t, h.url())
		return []string{
			"HANODE_INSTANCE_ADDRESS=" + relays[h].Listener.Addr().String(),
			// The server's counters do not show a stream that the relay holds. By default, the node
			// considers its output lost after 10 s, and the gate moves it before the kill.
			"HANODE_INSTANCE_STALL_IDLE=" + applicationTimeout.String(),
		}
	})
	rows := []string{"application"}
	for _, a := range applications {
		rows = append(rows, a.name)
	}
	for _, scene := range []applicationScene{
		{name: "undisturbed"},
		{name: "killed-in-reasoning", cut: "thought5"},
		{name: "killed-in-text", cut: "intro5"},
		{name: "killed-in-tool-call", cut: "arg5"},
		{name: "slow-tool-call", idle: idleTimeout},
	} {
		t.Run(scene.name, func(t *testing.T) {
			c.settle(t)
			from := len(c.gateLog(t))
			runs := scene.play(t, c, relays)
			rows[0] += "\t" + scene.name
			for i, a := range applications {
				cell := "ok"
				if err := runs[i].check(a, func() string { return c.gateLog(t)[from:] }); err != nil {
					cell = "FAILED"
					t.Errorf("%s: %v; it printed:\n%s", a.name, err, runs[i].output[max(0, len(runs[i].output)-3000):])
				}
				rows[i+1] += "\t" + cell
			}
		})
	}
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.Join(rows, "\n"))
	_ = w.Flush() // it is in memory
	t.Logf("%s:\n%s", preset, &table)
}

// play runs all applications at once. When each has reached the cut, it kills their servers in
// turn.
func (s applicationScene) play(t *testing.T, c *initCluster, relays map[scriptedHost]*pacingRelay) []applicationRun {
	plans := map[scriptedHost]*relayPlan{}
	for h, relay := range relays {
		plans[h] = &relayPlan{cut: s.cut, lost: make(chan struct{}), argumentDelay: 2 * s.idle / passageWords}
		relay.plan.Store(plans[h])
	}
	var running sync.WaitGroup
	var ended atomic.Int64
	t.Cleanup(running.Wait)
	runs := make([]applicationRun, len(applications))
	for i, a := range applications {
		dir := t.TempDir()
		running.Go(func() {
			defer ended.Add(1)
			runs[i] = a.run(t, dir, c, s.idle)
		})
	}
	afterCut := new(relayPlan)
	if s.cut != "" {
		defer keepStepping(t, c.servers)() // the first application may wait for seconds at its cut
		stalled := func() int64 { return plans[c.servers[0]].stalled.Load() + plans[c.servers[1]].stalled.Load() }
		pollFor(applicationTimeout, func() bool { return stalled()+ended.Load() >= int64(len(runs)) })
		if stalled() != int64(len(runs)) {
			t.Errorf("%d of %d applications reached the cut", stalled(), len(runs))
		}
		for _, relay := range relays {
			relay.plan.Store(afterCut)
		}
		for h, plan := range plans {
			if plan.stalled.Load() > 0 {
				c.settle(t)
				pid := h.pid(t)
				signals.Send(t, pid, syscall.SIGKILL)
				close(plan.lost)
				c.awaitRestart(t, h, pid)
			}
		}
	}
	running.Wait()

	// The gate continues a call only from what its client has.
	if continued := afterCut.continuedCalls.Load(); strings.HasPrefix(s.cut, "arg") && continued != int64(len(runs)) {
		t.Errorf("%d of %d applications got their call live", continued, len(runs))
	}
	return runs
}

var (
	// scriptedWords matches a run of numbered words, however many and in whatever order.
	scriptedWords = regexp.MustCompile(`(?:(?:thought|intro|arg|text)\d\d?\b ?)+`)
	// complaint matches the events in which the applications report errors and retries.
	complaint = regexp.MustCompile(
		`"is_error":true|"type":"(?:error|turn\.failed)","(?:error|timestamp)|reconnecting|retry"|retrying`,
	)
	refusedAccess = regexp.MustCompile(`code=[45]|broken=true`)
)

func passage(word string) string {
	var words []string
	for n := range passageWords {
		words = append(words, fmt.Sprint(word, n+1))
	}
	return strings.Join(words, " ")
}

// check returns an error unless the application did its task without noticing anything.
func (r applicationRun) check(a application, gateLog func() string) error {
	output := strings.ToLower(r.output)
	if r.err != nil {
		return r.err
	}
	if got := strings.ToLower(r.written); got != passage("arg")+"\n" {
		return fmt.Errorf("its tool wrote %q", got)
	}
	if text := complaint.FindString(output); text != "" {
		return fmt.Errorf("it reported %s", text)
	}
	missing := map[string]bool{
		passage("thought"): !a.hidesReasoning,
		passage("intro"):   true,
		passage("arg"):     true,
		passage("text"):    true,
	}
	for _, words := range scriptedWords.FindAllString(output, -1) {
		words = strings.TrimSpace(words)
		if _, whole := missing[words]; !whole {
			return fmt.Errorf("it showed %q", words)
		}
		missing[words] = false
	}
	for words, absent := range missing {
		if absent {
			return fmt.Errorf("it did not show %q", words)
		}
	}
	// An application that retries a stream in silence has either got a broken one or closed it.
	var requests []string
	pollFor(patience, func() bool {
		requests = regexp.MustCompile(`(?m)^.*key_name=`+a.name+` .*method=POST.*$`).FindAllString(gateLog(), -1)
		return len(requests) >= 2
	})
	if all := strings.Join(requests, "\n"); len(requests) < 2 || refusedAccess.MatchString(all) {
		return fmt.Errorf("the gate logged these requests:\n%s", all)
	}
	return nil
}
