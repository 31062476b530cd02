// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/hastate/hastate/internal/testutil/gguf"
	"github.com/hastate/hastate/internal/testutil/signals"
)

const (
	// minTraffic makes the new requests go on for a while after the stream has moved.
	minTraffic = 20 * time.Second
	// shortAnswer is the token limit of the new requests.
	shortAnswer = 16
)

// stoppableFleet is a fleet whose servers have an engine process of their own.
type stoppableFleet struct {
	*upFleet
	// prompt and tokens make a chat that is still running when its first text arrives.
	prompt string
	tokens int
	// interval is the time between two new requests. One server must be able to keep up.
	interval time.Duration
	// serverWord is on the command line of the process that hanode starts.
	serverWord string
	// engine returns the pid of the engine that runs the chat on a host.
	engine func(host string) int
	// whole reports whether the chat has all its output, and none twice.
	whole func(timedStream) bool
}

// TestHealthStoppedEngine stops the engine process under a stream, while new requests of one API
// keep arriving. The API server still accepts them, and in some APIs sends their first events.
func TestHealthStoppedEngine(t *testing.T) {
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "server\tnew requests\tpause of the stream\tlongest wait of a new request\twaited over 2 s\tfailed")
	// Each API gets a new fleet, because a node remembers its server's earlier stalls.
	eachAPI := func(t *testing.T, server string, startFleet func(*testing.T) stoppableFleet, more ...streamAPI) {
		for _, api := range append([]streamAPI{chatStreams, responsesStreams, messagesStreams}, more...) {
			t.Run(api.name, func(t *testing.T) {
				fmt.Fprintf(w, "%s\t%s\t%s\n", server, api.name, startFleet(t).stopEngine(t, api))
			})
		}
	}
	for _, server := range []scriptedServer{scriptedVLLM, scriptedSGLang} {
		t.Run(server.name, func(t *testing.T) {
			// Slow answers overlap. A healthy server that is always idle would get all requests.
			t.Setenv("SCRIPT_STEP_SECONDS", "0.15")
			_, command := server.prepare(t)
			command[slices.Index(command, serverPort)] = "{port}"
			eachAPI(t, server.title, func(t *testing.T) stoppableFleet {
				return startScriptedFleet(t, server.name, command)
			})
		})
	}
	t.Run("ollama", func(t *testing.T) {
		if *ollamaPath == "" {
			t.Skip("it needs Ollama: use make test-health")
		}
		eachAPI(t, "Ollama", startOllamaFleet, ollamaStreams)
	})
	t.Run("llamacpp", func(t *testing.T) {
		if *llamaServerPath == "" {
			t.Skip("it needs llama.cpp: use make test-health")
		}
		eachAPI(t, "llama.cpp", startLlamaFleet)
	})
	_ = w.Flush() // it is in memory
	t.Logf("the goal is a pause of 2 s, or 6 s without counters:\n%s", &table)
}

// startScriptedFleet starts vLLM or SGLang. The engine holds the chat after its fourth word.
func startScriptedFleet(t *testing.T, preset string, command []string) stoppableFleet {
	const tag = "stream"
	servers := []scriptedHost{{dir: t.TempDir()}, {dir: t.TempDir()}}
	f := startUpFleet(t, object{"preset": preset, "command": command}, func(host int) object {
		return object{"env": object{"SCRIPT_DIR": servers[host].dir}}
	})
	for _, h := range servers {
		h.hold(t)
	}
	return stoppableFleet{
		upFleet:    f,
		prompt:     "hold " + tag + " at text4 for now",
		tokens:     200,
		interval:   time.Second / 3,
		serverWord: "forkserver.py",
		engine: func(host string) (pid int) {
			victim := slices.Index(f.hosts, host)
			servers[1-victim].release()
			eventually(t, "the held stream", func() error {
				pid = servers[victim].held()[tag]
				if pid == 0 {
					return errors.New("the engine has not reached the word")
				}
				return nil
			})
			return pid
		},
		whole: func(s timedStream) bool {
			const want = "text1 text2 text3 text4 text5 text6 text7 text8 text9 text10 text11 text12"
			return strings.EqualFold(strings.TrimSpace(s.text), want)
		},
	}
}

// startOllamaFleet starts Ollama with a model that writes until its token limit.
func startOllamaFleet(t *testing.T) stoppableFleet {
	const tokens = 2000
	store := t.TempDir()
	createModelWithTemplate(t, store, gguf.Tiny(1), gguf.ScriptedOllamaTemplate)
	model := object{"preset": "ollama", "model": realModel + ":" + realTag, "command": []string{*ollamaPath, "serve"}}
	f := startUpFleet(t, model, func(int) object {
		own := filepath.Join(t.TempDir(), "store")
		if err := os.CopyFS(own, os.DirFS(store)); err != nil {
			t.Fatal(err)
		}
		return object{"env": object{"OLLAMA_MODELS": own, "HOME": own, "OLLAMA_NO_CLOUD": "1"}}
	})
	return stoppableFleet{
		upFleet:    f,
		prompt:     "Once upon a time",
		tokens:     tokens,
		interval:   time.Second,
		serverWord: "ollama serve",
		engine:     func(host string) int { return serverPid(t, host, ollamaRunner) },
		whole:      func(s timedStream) bool { return s.tokens == tokens },
	}
}

// startLlamaFleet starts llama-server with a model that writes until its token limit. Its engine has no
// process of its own, so the whole server is stopped.
func startLlamaFleet(t *testing.T) stoppableFleet {
	const tokens = 2000
	weights := filepath.Join(t.TempDir(), "tiny.gguf")
	if err := os.WriteFile(weights, gguf.Tiny(1), 0o600); err != nil {
		t.Fatal(err)
	}
	command := []string{*llamaServerPath, "-m", weights, "--threads", "1", "-c", "8192", "--metrics", "--offline"}
	f := startUpFleet(t, object{"preset": "llamacpp", "model": realModel, "command": command}, nil)
	return stoppableFleet{
		upFleet:    f,
		prompt:     "Once upon a time",
		tokens:     tokens,
		interval:   5 * time.Second, // this model needs about 1,700 tokens for each prompt
		serverWord: weights,
		engine:     func(host string) int { return serverPid(t, host, weights) },
		whole:      func(s timedStream) bool { return s.tokens == tokens },
	}
}

// stopEngine runs the scene, and returns the last four columns of the table.
func (f stoppableFleet) stopEngine(t *testing.T, api streamAPI) string {
	// Chats are balanced on every server, which is not so for all APIs.
	f.awaitBoth(t, func() (string, error) {
		s := f.stream(within(t), chatStreams, newConversation(), shortAnswer, nil)
		return s.host, s.err
	})
	servers := map[string]int{}
	for _, host := range f.hosts {
		servers[host] = serverPid(t, host, f.serverWord)
	}

	// The traffic starts with the fault, and ends after the stream.
	ctx, cancel := context.WithTimeout(t.Context(), resultTimeout)
	defer cancel()
	streamEnded := make(chan struct{})
	arrivals := make(chan []timedStream, 1)
	stream := f.stream(ctx, chatStreams, f.prompt, f.tokens, func(host string) {
		suspend(t, f.engine(host))
		go func() { arrivals <- f.keepArriving(ctx, api, streamEnded) }()
	})
	close(streamEnded)
	if stream.text == "" {
		t.Fatalf("the stream did not begin: %v", stream.err)
	}

	// An engine that is stopped writes nothing, so the other server wrote the rest.
	if !lives(servers[stream.host]) {
		t.Error("the stream did not end before its server was restarted")
	}
	if stream.err != nil || !f.whole(stream) {
		t.Errorf("the stream is not whole: %v, %d tokens, %.200q", stream.err, stream.tokens, stream.text)
	}
	if stream.pause < time.Second {
		t.Errorf("the stream paused for only %v, so it had ended before the fault", stream.pause)
	}

	var longest time.Duration
	var delayed int
	var failures []error
	requests := <-arrivals
	for _, s := range requests {
		longest = max(longest, s.wait)
		if s.wait > 2*time.Second {
			delayed++
		}
		if s.err != nil {
			failures = append(failures, s.err)
		}
	}
	if len(failures) > 0 {
		t.Errorf("%d new requests failed, the first with: %v", len(failures), failures[0])
	}
	for host, pid := range servers {
		if host != stream.host && !lives(pid) {
			t.Errorf("the healthy server on %s was restarted", host)
		}
	}
	return fmt.Sprintf("%.1f s\t%.1f s\t%d\t%d of %d",
		stream.pause.Seconds(), longest.Seconds(), delayed, len(failures), len(requests))
}

// suspend stops a process until it is killed, at the end of the test at the latest.
func suspend(t *testing.T, pid int) {
	process, err := os.FindProcess(pid)
	if err != nil {
		t.Fatal(err)
	}
	signals.Send(t, pid, syscall.SIGSTOP)
	t.Cleanup(func() { _ = process.Kill() }) // its node may have killed it
}

// keepArriving starts new conversations until done is closed, and returns when all have ended.
func (f stoppableFleet) keepArriving(ctx context.Context, api streamAPI, done <-chan struct{}) (all []timedStream) {
	var mu sync.Mutex
	var clients sync.WaitGroup
	tick := time.NewTicker(f.interval)
	defer tick.Stop()
	began := time.Now()
	for {
		clients.Go(func() {
			s := f.stream(ctx, api, newConversation(), shortAnswer, nil)
			mu.Lock()
			defer mu.Unlock()
			all = append(all, s)
		})
		<-tick.C
		select {
		case <-done:
			if time.Since(began) >= minTraffic {
				clients.Wait()
				return all
			}
		default:
		}
	}
}
