// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/model"
)

const (
	// requestTimeout is the deadline of a client's request.
	requestTimeout = 250 * time.Millisecond
	// think is a client's pause between two requests to the same server, probeEvery that of one which asks
	// every model server whether it serves.
	think, probeEvery = time.Millisecond, 5 * time.Millisecond
	// patience is a client's pause after the server that answered it has said that it is the primary no more. For so
	// long as hurry says, one that was named as the next is asked without a pause.
	patience, hurry = 5 * time.Millisecond, 10 * time.Millisecond
	// maxAnswer bounds an answer in bytes.
	maxAnswer = 4096
)

// seen is something that was noticed of an epoch.
type seen struct {
	epoch uint64
	at    clock.Instant
}

// measured is an observer and a client of one round. Its owner calls stop, which may be
// called twice.
type measured struct {
	// before is the epoch under which the primary serves.
	before uint64
	stop   func()
	// first answer at all, told and served of a later epoch: each is sent at most once.
	answered, told, served chan seen
	mu                     sync.Mutex
	// last is when the last answer under before was there. Guarded by mu.
	last clock.Instant
}

// measure starts a client that goes on until a later primary has answered it, or stop.
func (c *cluster) measure(ctx context.Context, before uint64) *measured {
	ctx, cancel := context.WithCancel(ctx)
	m := &measured{before: before, answered: make(chan seen, 1), told: make(chan seen, 1), served: make(chan seen, 1)}
	var all sync.WaitGroup
	m.stop = func() { cancel(); all.Wait() }
	primaries, err := c.Client.WatchPrimary(ctx, "")
	if err != nil {
		return m // the waits for it end with their own deadline
	}
	address := newAddress()
	all.Go(func() { m.follow(primaries, address) })
	all.Go(func() { m.request(ctx, c.web, address) })
	return m
}

// follow learns where the primary is, and notes when it is told of the next one that serves.
func (m *measured) follow(primaries <-chan client.Primary, address *address) {
	told := false
	for p := range primaries {
		address.set(p.Address)
		if !told && p.Serving() && p.Epoch > m.before {
			told = true
			m.told <- seen{p.Epoch, clock.Boot{}.Now()}
		}
	}
}

// request asks the primary, one request at a time. It gives up one that is under way when the address
// changes: the server that it asked may hang.
func (m *measured) request(ctx context.Context, web *http.Client, address *address) {
	for first, served := true, ""; ctx.Err() == nil; {
		to, since, moved := address.get()
		asking, done := context.WithCancel(ctx)
		giveUp := context.AfterFunc(moved, done)
		a, err := ask(asking, web, to)
		giveUp()
		done()
		if err == nil {
			at := seen{a.Epoch, clock.Boot{}.Now()}
			if first {
				first = false
				m.answered <- at
			}
			if a.Epoch > m.before {
				m.served <- at
				return
			}
			m.mu.Lock()
			m.last = at.at
			m.mu.Unlock()
			served = to
		}
		_ = retry.Sleep(moved, untilNext(err, to == served, clock.Boot{}.Now().Sub(since))) // a new primary is asked at once
	}
}

// untilNext is how long a client waits before it asks a server again that it was told of so long ago. served: it has
// answered before.
func untilNext(err error, served bool, known time.Duration) time.Duration {
	switch {
	case !errors.Is(err, errRefused):
		return think
	case served:
		return patience // it is the primary no more, and the watch tells who is
	case known < hurry:
		return 0 // it was granted the group, and is being promoted
	}
	return think
}

// address is where the primary is, as far as is known.
type address struct {
	mu sync.Mutex
	// of the primary, since when it is known, and a context that ends when there is another one. Guarded by mu.
	of    string
	since clock.Instant
	until context.Context
	end   context.CancelFunc
}

func newAddress() *address {
	a := &address{}
	a.until, a.end = context.WithCancel(context.Background())
	return a
}

func (a *address) set(of string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if of == a.of {
		return
	}
	a.end()
	a.of, a.since = of, clock.Boot{}.Now()
	a.until, a.end = context.WithCancel(context.Background())
}

func (a *address) get() (of string, since clock.Instant, until context.Context) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.of, a.since, a.until
}

func (m *measured) lastBefore() clock.Instant {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.last
}

func (m *measured) awaitAnswer(ctx context.Context) error {
	_, err := await(ctx, m.answered, "the primary's first answer")
	return err
}

func (m *measured) awaitServed(ctx context.Context) (seen, error) {
	return await(ctx, m.served, "an answer of another primary")
}

func (m *measured) awaitTold(ctx context.Context) (seen, error) {
	return await(ctx, m.told, "a watch to tell of another primary")
}

func await(ctx context.Context, from <-chan seen, what string) (seen, error) {
	select {
	case s := <-from:
		return s, nil
	case <-ctx.Done():
		return seen{}, fmt.Errorf("wait for %s: %w", what, context.Cause(ctx))
	}
}

// newWeb is a client of model servers.
func newWeb() *http.Client {
	return &http.Client{Transport: &http.Transport{}, Timeout: requestTimeout}
}

var errRefused = errors.New("the model server is not the primary")

// ask sends one request to a model server.
func ask(ctx context.Context, web *http.Client, address string) (a model.Answer, err error) {
	if address == "" {
		return a, errRefused
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+address+"/generate?"+model.NoOutput, nil)
	if err != nil {
		return a, err
	}
	resp, err := web.Do(req)
	if err != nil {
		return a, err
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err := errors.Join(err, resp.Body.Close()); err != nil {
		return a, err
	}
	if resp.StatusCode != http.StatusOK {
		return a, errRefused
	}
	return a, json.Unmarshal(body, &a)
}

// probe asks every model server all the time, also those that should refuse: one that
// believes to be the primary shows it in its record. The returned function ends it.
func (c *cluster) probe(ctx context.Context, every time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var all sync.WaitGroup
	for _, h := range c.Hosts {
		all.Go(func() {
			web := newWeb()
			defer web.CloseIdleConnections()
			for retry.Sleep(ctx, every) == nil {
				_, _ = ask(ctx, web, h.ModelHTTP) // its own record says what it did
			}
		})
	}
	return func() { cancel(); all.Wait() }
}
