// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/gguf"
	"github.com/hastate/hastate/internal/testutil/signals"
)

// ollamaPath is the real thing.
var ollamaPath = flag.String("ollama", "", "program of Ollama for TestOllama; empty: it is skipped")

const (
	realModel, realTag = "tiny", "v1"
	// ollamaHang is what follows for a runner that hangs, and some looks.
	ollamaHang = realCanary + 2*realIdle + realIdle/2
	// ollamaRunner is on the command line of the process that has a model. Others are started to
	// look for accelerators.
	ollamaRunner = "--model "
)

// ollamas are three nodes that have each started a real Ollama.
type ollamas struct {
	*realServers
	// stores are by node: where the models of its server are.
	stores map[string]string
	// digest is the model's, as all of them show it.
	digest string
}

// ollamaClient describes the processes and the generate API of Ollama.
func ollamaClient() *realServers {
	return &realServers{
		sign: "OLLAMA_HOST", parts: []string{"ollama serve", ollamaRunner}, path: "/api/generate", read: readOllama,
		body: func(tokens int) object {
			return object{
				"model":   realModel + ":" + realTag,
				"prompt":  "Once upon a time",
				"options": object{"num_predict": tokens, "seed": 1},
			}
		},
	}
}

func TestOllama(t *testing.T) {
	if *ollamaPath == "" {
		t.Skip("it needs Ollama: use make test-ollama")
	}
	t.Run("faults", ollamaFaults)
	t.Run("no restart", func(t *testing.T) { eachSetup(t, ollamaNoRestart) })
}

// ollamaFaults has three nodes that have started Ollama, as it is, with a tiny model, and breaks
// the servers and the processes that they run the model in.
func ollamaFaults(t *testing.T) {
	store := filepath.Join(t.TempDir(), "store")
	o := &ollamas{digest: createModel(t, store, gguf.Tiny(1)), stores: map[string]string{}, realServers: ollamaClient()}
	startReal(
		t,
		o.realServers,
		[]string{
			"--instance-kind", "ollama", "--instance-model", realModel + ":" + realTag, "--instance-canary-blind",
			"--instance-stall-prefill", (2 * realIdle).String(),
		},
		func(id, _ string) []string {
			// Each server has its own copy of the models.
			o.stores[id] = filepath.Join(t.TempDir(), id)
			if err := os.CopyFS(o.stores[id], os.DirFS(store)); err != nil {
				t.Fatal(err)
			}
			return append(environment(o.stores[id]), *ollamaPath, "serve")
		},
	)
	play(t, []act{
		{"load", o.load},
		{"runner frozen idle", o.runnerFrozen}, // it needs a canary, which no server gets soon after an answer
		{"an answer through a gate", o.answers},
		{"switchover with an answer under way", o.switchover},
		{"runner frozen at work", o.runnerFrozenAtWork},
		{"server killed", o.serverKilled},
		{"server frozen", o.serverFrozen},
		{"runner killed", o.runnerKilled},
		{"runner killed, its model gone", o.runnerLost},
		{"node stopped", o.nodeStopped},
		{"node killed", o.nodeKilled},
	})
}

// environment of a server, besides its address. It keeps a key in the home folder, asks for news on
// the Internet if it may, and answers one request at a time, as newer releases do anyway: canaries
// wait for all of another answer.
func environment(store string) []string {
	return []string{
		"OLLAMA_MODELS=" + store, "HOME=" + store, "OLLAMA_KEEP_ALIVE=-1", "OLLAMA_NO_CLOUD=1",
		"OLLAMA_NUM_PARALLEL=1",
	}
}

// createModel has a server of its own put the model into a folder, and returns the digest that all
// servers will show.
func createModel(t *testing.T, store string, file []byte) string {
	return createModelWithTemplate(t, store, file, "")
}

func createModelWithTemplate(t *testing.T, store string, file []byte, template string) string {
	api := addresses(t, 1)[0]
	p := start(t, proc.Spec{
		Name: "ollama",
		Path: "/usr/bin/env",
		Args: append(environment(store), "OLLAMA_HOST="+api, *ollamaPath, "serve"),
	})
	eventually(t, "Ollama", func() error {
		resp, err := http.Get("http://" + api) //nolint:noctx // it answers at once, or refuses
		if err == nil {
			_ = resp.Body.Close() // only that it answers counts
		}
		return err
	})
	sum := sha256.Sum256(file)
	blob := "sha256:" + hex.EncodeToString(sum[:])
	//nolint:noctx // as above
	resp, err := http.Post("http://"+api+"/api/blobs/"+blob, "application/octet-stream", bytes.NewReader(file))
	if err != nil || resp.StatusCode != http.StatusCreated {
		t.Fatal(resp, err)
	}
	_ = resp.Body.Close() // only the status counts
	resp, err = post(within(t), "http://"+api+"/api/create", object{
		"model": realModel + ":" + realTag, "files": object{"tiny.gguf": blob}, "template": template, "stream": false,
		// Several would wait for each other, for milliseconds a step on a busy machine.
		"parameters": object{"num_thread": 1},
	})
	if err != nil {
		t.Fatalf("%v\n%s", err, p.Tail())
	}
	_ = resp.Body.Close()                               // as above
	resp, err = http.Get("http://" + api + "/api/tags") //nolint:noctx // as above
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	var list struct{ Models []struct{ Digest string } }
	if err := json.NewDecoder(resp.Body).Decode(&list); err != nil || len(list.Models) != 1 {
		t.Fatal(list, err)
	}
	if err := p.Stop(patience); err != nil {
		t.Fatal(err)
	}
	return "sha256:" + list.Models[0].Digest
}

// readOllama reads a line of an answer.
func readOllama(s *spoken, line []byte) error {
	var piece struct {
		Error    string
		Done     bool
		Count    int   `json:"eval_count"`
		Duration int64 `json:"eval_duration"`
	}
	if err := json.Unmarshal(line, &piece); err != nil {
		return err
	}
	if piece.Error != "" {
		return errors.New(piece.Error)
	}
	s.done, s.count = piece.Done, piece.Count
	s.rate = float64(piece.Count) / time.Duration(max(piece.Duration, 1)).Seconds()
	return nil
}

// load makes the model the one that the group wants: all nodes load it, and one is promoted.
func (o *ollamas) load(t *testing.T) string {
	begun := time.Now()
	ha := hactl{t, []string{"--endpoints", strings.Join(o.endpoints(), ",")}}
	ha.ok("model", "register", realModel+":"+realTag, "--digest", o.digest)
	ha.ok("group", "set", "--model", realModel+":"+realTag)
	o.as(t).ready(len(o.hosts))
	h, _ := o.primary(t, o.hosts[0], 0)
	for _, h := range o.hosts {
		o.pid(t, h, ollamaRunner) // standbys have the model in memory, too
	}
	return fmt.Sprintf("three have it in memory after %v\t%s serves",
		time.Since(begun).Round(10*time.Millisecond), h.id)
}

func (o *ollamas) runnerFrozenAtWork(t *testing.T) string {
	h, epoch := o.primary(t, o.hosts[0], 0)
	o.background(t, endless)
	o.stays(t, h, epoch, ready, 2*ollamaHang) // canaries would wait behind it
	return o.freeze(t, h, epoch)
}

func (o *ollamas) runnerFrozen(t *testing.T) string {
	h, epoch := o.primary(t, o.hosts[0], 0)
	return o.freeze(t, h, epoch)
}

// freeze stops the runner behind a server that goes on to answer.
func (o *ollamas) freeze(t *testing.T, h *host, epoch uint64) string {
	begun := time.Now()
	signals.Send(t, o.pid(t, h, ollamaRunner), syscall.SIGSTOP)
	//nolint:noctx // it answers at once, or the test is wrong
	resp, err := http.Get("http://" + o.apis[h.id] + "/api/ps")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if text := readAll(resp.Body); !strings.Contains(text, realModel) {
		t.Errorf("the server says %s", text)
	}
	return o.replaced(t, h, epoch, begun, ollamaHang+realSlack)
}

// runnerKilled: Ollama starts another one with the next request, which is soon done for this model.
func (o *ollamas) runnerKilled(t *testing.T) string {
	h, epoch := o.primary(t, o.hosts[0], 0)
	runner := o.pid(t, h, ollamaRunner)
	const long = 2000
	answer := o.background(t, long)
	begun := time.Now()
	signals.Send(t, runner, syscall.SIGKILL)
	(<-answer).whole(t, long)
	const tokens = 10
	o.speak(within(t), o.hosts[0], tokens, nil).whole(t, tokens)
	took := time.Since(begun)
	if next, after := o.primary(t, o.hosts[0], 0); next != h || after != epoch {
		t.Errorf("%s serves under epoch %d", next.id, after)
	}
	return fmt.Sprintf("answers again after %v\tthe running answer was continued", took.Round(10*time.Millisecond))
}

// runnerLost: its server cannot start another one.
func (o *ollamas) runnerLost(t *testing.T) string {
	h, epoch := o.primary(t, o.hosts[0], 0)
	blobs := filepath.Join(o.stores[h.id], "blobs")
	if err := os.Rename(blobs, blobs+".away"); err != nil {
		t.Fatal(err)
	}
	begun := time.Now()
	signals.Send(t, o.pid(t, h, ollamaRunner), syscall.SIGKILL)
	for range 3 { // no canary is sent so soon after a conversation, so it takes clients to find that
		o.speak(within(t), o.hosts[0], 10, nil)
	}
	next, _ := o.primary(t, o.but(h)[0], epoch)
	took := time.Since(begun)
	if next == h || took > ollamaHang+realSlack {
		t.Errorf("%s serves after %v", next.id, took)
	}
	// A new server makes the folder.
	if err := errors.Join(os.RemoveAll(blobs), os.Rename(blobs+".away", blobs)); err != nil {
		t.Fatal(err)
	}
	o.as(t).ready(len(o.hosts))
	return fmt.Sprintf("replaced after %v, a standby again with its model\t%s",
		took.Round(10*time.Millisecond), o.ended(t, epoch))
}
