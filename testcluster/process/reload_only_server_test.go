// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"
)

// startBusyOnlyServer returns when a model's only server works on a request that is not streamed.
// result receives the outcome of that request.
func startBusyOnlyServer(t *testing.T, tokens int) (r reloadable, result <-chan error) {
	t.Helper()
	r = startReloadableWith(t, options{size: 1, program: hanodePath}, "gate: {balance: spread}")
	r.drain(t, 5*time.Minute)

	done := make(chan error, 1)
	go func() {
		body := object{"model": "fake-1b", "prompt": "Once upon a time", "max_tokens": tokens}
		res, err := post(t.Context(), "http://"+r.gates[r.hosts[0].id]+r.path, body)
		if err == nil {
			defer res.Body.Close()
			if res.StatusCode != http.StatusOK {
				err = errors.New(res.Status)
			}
		}
		done <- err
	}()
	eventually(t, "a server with the request", func() error {
		if r.generatedTokens(t, r.hosts[0]) <= 40 { // its canaries
			return errors.New("it is idle")
		}
		return nil
	})
	return r, done
}

func TestReload_DoesNotDrainAnOnlyServerThatKeepsRunning(t *testing.T) {
	t.Parallel()
	r, result := startBusyOnlyServer(t, 4000) // 200 s
	reloadNode(t, r.hosts[0], "")
	if len(result) > 0 {
		t.Errorf("the request ended before the reload: %v", <-result)
	}
}

func TestReload_DrainsAnOnlyServerThatRestarts(t *testing.T) {
	t.Parallel()
	const tokens = 200
	r, result := startBusyOnlyServer(t, tokens)
	h := r.hosts[0]
	r.write(t, h.id, strings.Replace(contentOf(t, r.dir, h.id), "[env,", "[env, CHANGED=1,", 1))
	reloadNode(t, h, "")
	if err := <-result; err != nil {
		t.Fatal(err)
	}
	if generated := r.generatedTokens(t, h); generated >= tokens {
		t.Errorf("the request started over: the new server has generated %v tokens", generated)
	}
}

// The stream cannot be resumed, and the first process still relays it when the second reload begins.
func TestReload_DrainsTheStreamsOfAnEarlierProcess(t *testing.T) {
	t.Parallel()
	r := startReloadableWith(t, options{size: 1, program: hanodePath}, "gate: {balance: spread, resume: off}")
	r.drain(t, 200*time.Millisecond)
	h := r.hosts[0]
	stream := r.background(t, 4000) // 200 s
	reloadNode(t, h, "")

	r.write(t, h.id, strings.Replace(contentOf(t, r.dir, h.id), "[env,", "[env, CHANGED=1,", 1))
	reloadNode(t, h, "did not finish or move")
	if len(stream) > 0 {
		t.Errorf("the stream has ended: %v", (<-stream).err)
	}
}
