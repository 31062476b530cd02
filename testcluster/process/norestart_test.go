// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/gguf"
)

var fenceRounds = flag.Int("fence-rounds", 10,
	"switchovers, and as many losses of quorum, that real model servers must survive")

// quorumLoss is how long two of the three nodes are paused.
const quorumLoss = 3 * time.Second

// eachSetup runs a test with a chat and an embedding model, each attached and started by hanode.
func eachSetup(t *testing.T, test func(t *testing.T, embedding, attached bool)) {
	for _, model := range []string{"chat", "embedding"} {
		for _, mode := range []string{"attached", "child"} {
			t.Run(model+" "+mode, func(t *testing.T) { test(t, model == "embedding", mode == "attached") })
		}
	}
}

// modelFor returns the model file for a setup. For an embedding model it also makes r request
// embeddings.
func modelFor(r *realServers, embedding bool, name string) []byte {
	if !embedding {
		return gguf.Tiny(1)
	}
	r.path, r.read = "/v1/embeddings", readEmbedding
	r.body = func(int) object { return object{"model": name, "input": "Once upon a time"} }
	return gguf.Encoder(1)
}

func readEmbedding(s *spoken, line []byte) error {
	var response struct {
		Data []struct{ Embedding []float64 }
	}
	if err := json.Unmarshal(line, &response); err != nil {
		return err
	}
	s.done = len(response.Data) == 1 && len(response.Data[0].Embedding) > 0
	return nil
}

// TestLlamaNoRestart: llama-server with default settings survives switchovers and losses of quorum.
func TestLlamaNoRestart(t *testing.T) {
	if *llamaServerPath == "" {
		t.Skip("it needs llama.cpp: use make test-llamacpp")
	}
	eachSetup(t, func(t *testing.T, embedding, attached bool) {
		dir := t.TempDir()
		r, model := llamaClient([]string{"llama-server"}), filepath.Join(dir, realModel+".gguf")
		if err := os.WriteFile(model, modelFor(r, embedding, realModel), 0o600); err != nil {
			t.Fatal(err)
		}
		startFenced(t, r, attached, []string{"--instance-kind", "llamacpp"}, func(_, address string) []string {
			_, port, _ := net.SplitHostPort(address) // it is host:port
			// One thread each, because three servers share the machine.
			command := []string{"HOME=" + dir, *llamaServerPath, "--port", port, "--model", model, "--threads", "1"}
			if embedding {
				command = append(command, "--embedding")
			}
			return command
		}).survive(t)
	})
}

// ollamaNoRestart is the same for Ollama. Clients reach the gates by a DNS name, which an Ollama on
// loopback would refuse with 403.
func ollamaNoRestart(t *testing.T, embedding, attached bool) {
	const name = realModel + ":" + realTag
	r, store := ollamaClient(), filepath.Join(t.TempDir(), "store")
	r.hostHeader = "llm.example.com"
	digest := createModel(t, store, modelFor(r, embedding, name))
	f := startFenced(
		t,
		r,
		attached,
		[]string{"--instance-kind", "ollama", "--instance-model", name},
		func(id, _ string) []string {
			own := filepath.Join(t.TempDir(), id)
			if err := os.CopyFS(own, os.DirFS(store)); err != nil {
				t.Fatal(err)
			}
			return []string{"OLLAMA_MODELS=" + own, "HOME=" + own, "OLLAMA_NO_CLOUD=1", *ollamaPath, "serve"}
		},
	)
	(&ollamas{realServers: r, digest: digest}).load(t)
	f.survive(t)
}

// survive alternates switchovers and losses of quorum under load. No server process may be
// replaced.
func (f fenced) survive(t *testing.T) {
	// Otherwise the group would be held after a few failovers.
	hactl{t, []string{"--endpoints", strings.Join(f.endpoints(), ",")}}.ok("group", "set", "--max-failovers", "0")
	primary, epoch := f.waitWhole(t, 0)
	before := f.pids(t)
	load := f.startLoad(t)
	recovered := func(from string) {
		t.Helper()
		f.waitWhole(t, epoch)
		load.waitServed(t)
		if after := f.pids(t); after != before {
			t.Fatalf("%s restarted a server: the processes were %s and are %s", from, before, after)
		}
		primary, epoch = f.waitWhole(t, epoch)
	}
	load.waitServed(t)
	for round := range *fenceRounds {
		eventually(t, "a switchover", func() error { return f.switchOver(t) })
		recovered(fmt.Sprint("switchover ", round+1))
		f.loseQuorum(t, primary, quorumLoss)
		recovered(fmt.Sprint("loss of quorum ", round+1))
	}
	t.Logf("%d switchovers, %d losses of quorum, no restart; %s", *fenceRounds, *fenceRounds, load)
}

// gateLoad is one client for each gate, which sends one request after another.
type gateLoad struct {
	served  []atomic.Int64
	failed  atomic.Int64
	lastErr atomic.Pointer[error]
}

func (f fenced) startLoad(t *testing.T) *gateLoad {
	const tokens = 50
	l := &gateLoad{served: make([]atomic.Int64, len(f.hosts))}
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	for i, h := range f.hosts {
		clients.Go(func() {
			pace := time.NewTicker(20 * time.Millisecond)
			defer pace.Stop()
			for ; t.Context().Err() == nil; <-pace.C {
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				if s := f.speak(ctx, h, tokens, nil); s.err == nil {
					l.served[i].Add(1)
				} else {
					l.failed.Add(1)
					l.lastErr.Store(&s.err)
				}
				cancel()
			}
		})
	}
	return l
}

// waitServed waits until each gate has completed a request that began after the call.
func (l *gateLoad) waitServed(t *testing.T) {
	t.Helper()
	for i := range l.served {
		want := l.served[i].Load() + 2 // one may be in flight
		eventually(t, fmt.Sprint("responses through gate ", i+1), func() error {
			if l.served[i].Load() < want {
				return errors.New(l.String())
			}
			return nil
		})
	}
}

func (l *gateLoad) String() string {
	var served int64
	for i := range l.served {
		served += l.served[i].Load()
	}
	text := fmt.Sprintf("%d requests served, %d failed", served, l.failed.Load())
	if err := l.lastErr.Load(); err != nil {
		text += fmt.Sprintf(", the last with: %v", *err)
	}
	return text
}
