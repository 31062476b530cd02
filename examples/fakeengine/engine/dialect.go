// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"
)

// What a port is for.
const (
	apiPort        = "api"
	metricsPort    = "metrics"
	managementPort = "management"
	controlPort    = "control"
)

// dialect is one real server: its ports and how it begins and ends.
type dialect struct {
	// ports are the routes by port; each has at least apiPort.
	ports map[string]func(*Engine) http.Handler
	// metrics is the path of its counters; empty: it has none. aside: another process shows them,
	// and goes on when the server hangs.
	metrics string
	aside   bool
	// fail answers with an error in the server's words.
	fail func(w http.ResponseWriter, err error)
	// early: it listens while it loads; otherwise connections are refused.
	early bool
	// lazy: the first request loads the model.
	lazy bool
	// stays: it lives on if its model cannot be loaded.
	stays bool
	// grace is how long requests may finish after SIGTERM; open: the port answers meanwhile.
	grace time.Duration
	open  bool
	// numb: SIGTERM stops the engine, and so the requests that may finish.
	numb bool
	// failsOnStop: without a grace period, SIGTERM ends the running requests with errors.
	failsOnStop bool
	// queue bounds the requests that wait; 0: it has no bound.
	queue int
	// chunk is how many tokens of a prompt are read in one step; 0: all.
	chunk int
	// wakes: a request to an engine that sleeps wakes it; others do not survive that.
	wakes bool
	// one: it has one model, whatever name a request has for it.
	one bool
	// goesOn: a chat whose last message is the assistant's is gone on with, without being asked.
	goesOn bool
	// echoes: such an answer begins with what it goes on with, unless it is streamed.
	echoes bool
	// options are parts that have to be switched on, by the name of the server's flag.
	options []string
}

// patient is the grace of servers that wait for requests without a limit of their own.
const patient = 24 * time.Hour

// maxBody bounds a request.
const maxBody = 8 << 20

func contextOf(ctx context.Context) func(net.Listener) context.Context {
	return func(net.Listener) context.Context { return ctx }
}

// has says whether an option is switched on.
func (e *Engine) has(option string) bool { return slices.Contains(e.cfg.Options, option) }

// hurried is a wait that is built into the real server.
func (e *Engine) hurried(d time.Duration) time.Duration {
	return time.Duration(float64(d) / e.cfg.Hurry)
}

// pause waits for d. It returns ctx.Err(), early if ctx ends first.
func pause(ctx context.Context, d time.Duration) error {
	if d > 0 {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// front is in front of each port of the real server: it counts the requests, delays them, and cuts
// them when the process ends.
func (e *Engine) front(name string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		count := 0
		if name == apiPort {
			count = 1
		}
		e.core.locked(func() { e.core.active += count })
		defer e.core.locked(func() { e.core.active -= count })
		aside := name == metricsPort && e.dialect.aside
		err := e.core.until(r.Context(), func() bool { return aside || e.core.fault.Hang != HangAll })
		if err == nil {
			err = pause(r.Context(), time.Duration(e.Fault().Latency))
		}
		if err == nil {
			next.ServeHTTP(w, r)
		}
		if r.Context().Err() != nil {
			// A handler that returned would end the answer in good order.
			panic(http.ErrAbortHandler)
		}
	})
}

// writeJSON answers with JSON.
func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // a client that is gone has no use for it
}

func writeText(w http.ResponseWriter, status int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	_, _ = w.Write([]byte(text)) // a client that is gone has no use for it
}

// readJSON reads a body; an empty one is no error if v may stay as it is.
func readJSON(w http.ResponseWriter, r *http.Request, v any, mayBeEmpty bool) error {
	if r.ContentLength == 0 && mayBeEmpty {
		return nil
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBody)).Decode(v); err != nil {
		return fmt.Errorf("%w: %w", errRequest, err)
	}
	return nil
}

// status is the HTTP status of an error where a server has no habit of its own.
func status(err error) int {
	switch {
	case errors.Is(err, errRequest):
		return http.StatusBadRequest
	case errors.Is(err, errUnknown):
		return http.StatusNotFound
	case errors.Is(err, errFull), errors.Is(err, errLoading), errors.Is(err, errClosing):
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

// object is a JSON object.
type object = map[string]any
