// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/gguf"
	"github.com/hastate/hastate/internal/testutil/signals"
)

// llamaServerPath is the real thing.
var llamaServerPath = flag.String("llama-server", "",
	"program llama-server of llama.cpp for TestLlamaCpp; empty: it is skipped")

// resuming are routes on which an answer goes on at the next primary, in both ways, and one on
// which it does not.
const resuming = `
gate:
  routes:
    - {path: /any, strip_path: true, resume: any}
    - {path: /same, strip_path: true, resume: same}
    - {path: /off, strip_path: true, resume: "off"}
    - {resume: auto}
`

// llamas are three nodes that have each started a real llama-server.
type llamas struct{ *realServers }

// llamaHang is after what time a node gives up an engine that answers no question about its work:
// it may be in a long step.
const llamaHang = 3 * time.Second

// llamaClient describes the processes and the chat API of llama-server.
func llamaClient(parts []string) *realServers {
	return &realServers{
		sign: "HASTATE_SERVER", parts: parts, path: "/v1/chat/completions", read: readLlama,
		body: func(tokens int) object {
			return object{
				"model":      realModel,
				"messages":   []object{{"role": "user", "content": "Once upon a time"}},
				"max_tokens": tokens,
				"seed":       1,
				"stream":     true,
			}
		},
	}
}

// startLlamas starts three nodes with llama-servers that find the model in a folder.
func startLlamas(t *testing.T, parts []string, options func(folder string) []string, args ...string) *llamas {
	if *llamaServerPath == "" {
		t.Skip("it needs llama.cpp: use make test-llamacpp")
	}
	folder := t.TempDir()
	if err := os.WriteFile(filepath.Join(folder, realModel+".gguf"), gguf.Tiny(1), 0o600); err != nil {
		t.Fatal(err)
	}
	l := &llamas{llamaClient(parts)}
	config := filepath.Join(folder, "hanode.yaml")
	if err := os.WriteFile(config, []byte(resuming), 0o600); err != nil {
		t.Fatal(err)
	}
	startReal(
		t,
		l.realServers,
		append([]string{"--config", config, "--instance-kind", "llamacpp"}, args...),
		func(_, address string) []string {
			_, port, err := net.SplitHostPort(address)
			if err != nil {
				t.Fatal(err)
			}
			return append([]string{
				"HOME=" + folder, *llamaServerPath, "--port", port, "--metrics", "--offline", "--context-shift",
				"--threads", "1", // several would wait for each other, for milliseconds a step on a busy machine
			}, options(folder)...)
		},
	)
	return l
}

// TestLlamaCpp has three nodes that have started llama-server, as it is, with a tiny model, and
// breaks the servers.
func TestLlamaCpp(t *testing.T) {
	l := startLlamas(t, []string{"llama-server"}, func(folder string) []string {
		return []string{
			"--model", filepath.Join(folder, realModel+".gguf"), "--alias", realModel,
			// With 16 bits, a text that the server reads and one that it has written give other tokens later.
			"--cache-type-k", "f32", "--cache-type-v", "f32", "--flash-attn", "off",
		}
	})
	play(t, []act{
		{"load", l.load},
		{"an answer through a gate", l.answers},
		{"switchover with an answer under way", l.switchover},
		{"switchover with an answer that takes too long", l.impatient},
		{"server killed, its answer goes on", func(t *testing.T) string { return l.resumed(t, "/any") }},
		{"server killed, its answer is made again", func(t *testing.T) string { return l.resumed(t, "/same") }},
		{"server killed", l.serverKilled},
		{"server frozen", l.serverFrozen},
		{"server stopped by somebody at work", l.serverStopped},
		{"node stopped", l.nodeStopped},
		{"node killed", l.nodeKilled},
	})
}

// TestLlamaRouter: a router has each model in a process of its own. What that does is not seen by
// the router's answers.
func TestLlamaRouter(t *testing.T) {
	// Without counters, a prompt gets twice its limit until the node has found the CPU idle. It
	// measures that only while a client waits, and needs seconds for it.
	limit := (llamaHang / 2).String()
	l := startLlamas(t, []string{"--models-dir", "--alias " + realModel}, func(folder string) []string {
		return []string{"--models-dir", folder, "--no-models-autoload"}
	}, "--instance-model", realModel, "--instance-stall-decode", limit, "--instance-stall-prefill", limit)
	l.cold = true // a standby has no model until it is promoted
	play(t, []act{
		{"load", l.loadRouter},
		{"an answer through a gate", l.answers},
		{"engine frozen at work", l.engineFrozenAtWork},
		{"engine killed", l.engineKilled},
		{"engine frozen idle", l.engineFrozen},
		{"server killed", l.serverKilled},
	})
}

// readLlama reads a line of an answer.
func readLlama(s *spoken, line []byte) error {
	data, _ := bytes.CutPrefix(line, []byte("data: "))
	if string(data) == "[DONE]" {
		s.done = true
		return nil
	}
	var piece struct {
		Choices []struct{ Delta struct{ Content string } }
		Timings struct {
			Count int     `json:"predicted_n"`
			Rate  float64 `json:"predicted_per_second"`
		}
	}
	if err := json.Unmarshal(data, &piece); err != nil {
		return fmt.Errorf("%s: %w", line, err)
	}
	for _, c := range piece.Choices {
		s.text += c.Delta.Content
	}
	s.count, s.rate = max(s.count, piece.Timings.Count), max(s.rate, piece.Timings.Rate)
	return nil
}

// load waits until all servers are ready, and has hactl look at one.
func (l *llamas) load(t *testing.T) string {
	l.as(t).ready(len(l.hosts))
	h, _ := l.primary(t, l.hosts[0], 0)
	said := hactl{t, nil}.ok("preset", "test", "http://"+l.apis[h.id], "--preset", "llamacpp")
	table, _, _ := strings.Cut(said, "\n\n") // the lines for fleet.yaml follow
	for _, line := range strings.Split(strings.TrimSpace(table), "\n")[1:] {
		if fields := strings.Fields(line); len(fields) < 2 || fields[1] != "ok" {
			t.Errorf("%s", line)
		}
	}
	return fmt.Sprintf("three are ready, and all that the preset asks for is there\t%s serves", h.id)
}

// unresumed starts an endless answer that the gate does not resume.
func (l *llamas) unresumed(t *testing.T) <-chan spoken {
	off := *l.realServers
	off.path = "/off" + l.path
	return off.background(t, endless)
}

// impatient: the answer takes longer than the group drains.
func (l *llamas) impatient(t *testing.T) string {
	l.drain(t, time.Second)
	h, epoch := l.primary(t, l.hosts[0], 0)
	answer := l.unresumed(t)
	begun := time.Now()
	if err := l.switchOver(t); err != nil {
		t.Fatal(err)
	}
	outcome := fmt.Sprintf("cut, another serves after %v", time.Since(begun).Round(10*time.Millisecond))
	if next, _ := l.primary(t, l.hosts[0], epoch); next == h {
		t.Errorf("%s serves again", h.id)
	}
	cut := <-answer
	if cut.err == nil {
		t.Errorf("%+v, want an answer that was cut", cut)
	}
	l.settled(t)
	return outcome + "\t" + l.ended(t, epoch)
}

// resumed: the client sees one answer, the same as without the loss.
func (l *llamas) resumed(t *testing.T, route string) string {
	greedy := *l.realServers
	greedy.path = route + l.path
	greedy.body = func(tokens int) object {
		body := l.body(tokens)
		body["temperature"] = 0
		return body
	}
	const tokens = 500
	want := greedy.speak(within(t), l.hosts[0], tokens, nil)
	want.whole(t, tokens)
	h, epoch := l.primary(t, l.hosts[0], 0)
	answer := greedy.background(t, tokens)
	begun := time.Now()
	signals.Send(t, l.server(t, h), syscall.SIGKILL)
	got := <-answer
	if got.err != nil || !got.done || got.text != want.text {
		t.Errorf("got %+v, %v\nwant %+v", got, got.err, want)
	}
	l.settled(t)
	return fmt.Sprintf("whole after %v\t%s", got.ended.Sub(begun).Round(10*time.Millisecond), l.ended(t, epoch))
}

// serverStopped: it closes its port, and does nothing for its clients any more, but does not end
// while it has one.
func (l *llamas) serverStopped(t *testing.T) string {
	h, epoch := l.primary(t, l.hosts[0], 0)
	answer := l.unresumed(t)
	begun := time.Now()
	signals.Send(t, l.server(t, h), syscall.SIGTERM)
	outcome := l.replaced(t, h, epoch, begun, realSlack)
	if cut := <-answer; cut.err == nil {
		t.Errorf("%+v, want an answer that was cut", cut)
	}
	return outcome
}

// loadRouter: the node has the router load the model when it promotes it.
func (l *llamas) loadRouter(t *testing.T) string {
	begun := time.Now()
	h, _ := l.primary(t, l.hosts[0], 0)
	l.pid(t, h, l.parts[1])
	return fmt.Sprintf("in memory after %v\t%s serves", time.Since(begun).Round(10*time.Millisecond), h.id)
}

func (l *llamas) engineFrozenAtWork(t *testing.T) string {
	l.background(t, endless)
	return l.engineFrozen(t)
}

func (l *llamas) engineFrozen(t *testing.T) string {
	h, epoch := l.primary(t, l.hosts[0], 0)
	begun := time.Now()
	signals.Send(t, l.pid(t, h, l.parts[1]), syscall.SIGSTOP)
	return l.replaced(t, h, epoch, begun, llamaHang+realSlack)
}

func (l *llamas) engineKilled(t *testing.T) string {
	h, epoch := l.primary(t, l.hosts[0], 0)
	begun := time.Now()
	signals.Send(t, l.pid(t, h, l.parts[1]), syscall.SIGKILL)
	return l.replaced(t, h, epoch, begun, realSlack)
}
