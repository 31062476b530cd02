// SPDX-License-Identifier: Apache-2.0

package textserver

import (
	"context"
	"net/http"
	"strconv"
	"sync"
)

// fault makes the engine hang on demand, for tests and drills: nothing makes
// progress, all calls of InstanceService and all requests block, and /health
// still says 200. It is the commonest way in which model servers fail.
type fault struct {
	mu sync.Mutex // guards all below
	// free is closed when the hang ends; nil without one.
	free chan struct{}
	// limit is the length in tokens at which answers pause; 0: none. The server stays healthy.
	limit int
	// limitChanged is closed when limit is replaced.
	limitChanged chan struct{}
}

func (f *fault) hang() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.free == nil {
		f.free = make(chan struct{})
	}
}

func (f *fault) clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.free != nil {
		close(f.free)
		f.free = nil
	}
}

// wait returns at once, or when a hang ends, or with the cause of ctx.
func (f *fault) wait(ctx context.Context) error {
	f.mu.Lock()
	free := f.free
	f.mu.Unlock()
	if free == nil {
		return nil
	}
	select {
	case <-free:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (f *fault) setLimit(tokens int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.limitChanged != nil {
		close(f.limitChanged)
	}
	f.limit = tokens
	f.limitChanged = make(chan struct{})
}

// waitBelowLimit returns when an answer of this length may have another token.
func (f *fault) waitBelowLimit(ctx context.Context, tokens int) error {
	for {
		f.mu.Lock()
		limit := f.limit
		changed := f.limitChanged
		f.mu.Unlock()
		if limit == 0 || tokens < limit {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// serve is POST /fault/hang, /fault/pause?after=TOKENS and /fault/clear.
func (f *fault) serve(w http.ResponseWriter, r *http.Request) {
	switch r.PathValue("what") {
	case "hang":
		f.hang()
	case "clear":
		f.clear()
		f.setLimit(0)
	case "pause":
		tokens, err := strconv.Atoi(r.URL.Query().Get("after"))
		if err != nil || tokens < 1 {
			writeRefusal(w, badRequest("after must be a positive number of tokens"))
			return
		}
		f.setLimit(tokens)
	default:
		writeError(w, http.StatusNotFound, "not_found", "there are the faults hang, pause and clear")
		return
	}
	w.WriteHeader(http.StatusNoContent)
}
