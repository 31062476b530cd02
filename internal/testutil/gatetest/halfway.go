// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/sockets"
)

// Halfway is a fake vLLM that hangs in the middle of an event of its first completion.
type Halfway struct {
	Engine *engine.Engine
	// Die breaks the hanging connection when it is closed.
	Die chan struct{}

	t           testing.TB
	events      int
	completions atomic.Int64
}

// NewHalfway returns a server that hangs after a number of events. With 0, it does not hang.
func NewHalfway(t testing.TB, events int) *Halfway {
	t.Helper()
	e := engine.New(engine.Config{Dialect: "vllm", Listen: sockets.Listen})
	if err := e.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		e.Kill()
		<-e.Done()
	})
	<-e.Loaded()
	return &Halfway{Engine: e, Die: make(chan struct{}), t: t, events: events}
}

// ServeHTTP relays a request to the engine.
func (h *Halfway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	isFirst := strings.HasSuffix(r.URL.Path, "/completions") && h.completions.Add(1) == 1
	hangs := isFirst && h.events > 0

	req, err := http.NewRequestWithContext(r.Context(), r.Method, h.Engine.URL()+r.URL.Path, r.Body)
	if err != nil {
		h.t.Error(err)
		return
	}
	relay := &http.Client{Transport: &http.Transport{DialContext: DialContext, DisableKeepAlives: true}}
	res, err := relay.Do(req)
	if err != nil {
		return // the gate has left
	}
	defer func() { _ = res.Body.Close() }()

	w.Header().Set("Content-Type", res.Header.Get("Content-Type"))
	w.WriteHeader(res.StatusCode)
	scanner := bufio.NewScanner(res.Body)
	events := 0
	for scanner.Scan() {
		line := scanner.Text()
		if line != "" {
			events++
		}
		if hangs && events > h.events {
			_, _ = io.WriteString(w, line[:len(line)/2])
			_ = http.NewResponseController(w).Flush()
			select {
			case <-h.Die:
			case <-r.Context().Done():
			}
			panic(http.ErrAbortHandler)
		}
		_, _ = io.WriteString(w, line+"\n")
		_ = http.NewResponseController(w).Flush()
	}
}
