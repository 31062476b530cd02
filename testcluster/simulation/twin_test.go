// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// direct is the twin's access: least connections over all clients, and the two retries of OpenAI's
// SDKs.
type direct struct {
	run *run
	// places has a value for each request, if the operator has set a hard limit.
	places chan struct{}
	// run.mu guards the fields below.
	connections []int
	withdrawn   []bool
	ties        *rand.Rand
}

func openDirect(r *run) access {
	r.isTwin = true
	return &direct{
		run:         r,
		places:      make(chan struct{}, r.engine.seats*len(r.engines)),
		connections: make([]int, len(r.engines)),
		withdrawn:   make([]bool, len(r.engines)),
		ties:        rand.New(rand.NewPCG(r.variant, 1)),
	}
}

// hangLimit stands for a liveness probe that never errs.
func (*direct) hangLimit() time.Duration { return 30 * s }

func (*direct) reload(int)     {}
func (*direct) setQuorum(bool) {}

func (d *direct) withdraw(server int) (restore func()) {
	d.run.change(func() { d.withdrawn[server] = true })
	_ = retry.Poll(d.run.ctx, 100*ms, func() (idle bool) {
		d.run.change(func() { idle = d.connections[server] == 0 })
		return idle
	})
	return func() { d.run.change(func() { d.withdrawn[server] = false }) }
}

// choose takes a connection at the least loaded server whose port is open, if there is one.
func (d *direct) choose() (server int) {
	var open []int
	for i, e := range d.run.engines {
		if _, up := e.read(); up {
			open = append(open, i)
		}
	}
	d.run.change(func() {
		if open = slices.DeleteFunc(open, func(i int) bool { return d.withdrawn[i] }); len(open) > 0 {
			d.ties.Shuffle(len(open), func(i, j int) { open[i], open[j] = open[j], open[i] })
			server = slices.MinFunc(open, func(a, b int) int { return d.connections[a] - d.connections[b] })
		}
		d.connections[server]++
	})
	return server
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func (d *direct) transport(site int) http.RoundTripper {
	var addresses []string
	for i, e := range d.run.engines {
		addresses = append(addresses, d.run.route(e.address, d.run.sites[site], i))
	}
	through := d.run.newTransport(func(address string) string { return address })
	if d.run.preconnects() {
		for _, address := range addresses {
			d.run.tasks.Go(func() { d.preconnect(through, address) })
		}
	}
	return roundTripper(func(req *http.Request) (*http.Response, error) {
		if d.run.engine.hardLimit() {
			select {
			case d.places <- struct{}{}:
				context.AfterFunc(req.Context(), func() { <-d.places })
			case <-req.Context().Done():
				return nil, req.Context().Err()
			}
		}
		for backoff := 500 * ms; ; backoff *= 2 {
			server, try := d.choose(), req.Clone(req.Context())
			release := func() { d.run.change(func() { d.connections[server]-- }) }
			try.URL.Host = addresses[server]
			try.Body, _ = req.GetBody()
			res, err := through.RoundTrip(try)
			if err == nil {
				context.AfterFunc(req.Context(), release)
				return res, nil
			}
			release()
			if backoff > s || retry.Sleep(req.Context(), backoff) != nil {
				return nil, err
			}
		}
	})
}

// preconnects reports whether the twin's clients begin with one connection to each server, as gates do.
// That head start of one request can decide whether a whole backlog times out, so variants differ in it.
func (r *run) preconnects() bool { return r.variant%2 == 1 && r.clients[0].idleTimeout > 0 }

// preconnect leaves an idle connection to a server, shortly before the clients start.
func (d *direct) preconnect(through http.RoundTripper, address string) {
	d.run.sleepUntil(-2 * s)
	req, err := http.NewRequestWithContext(d.run.ctx, http.MethodHead, "http://"+address, nil)
	must(err)
	if res, err := through.RoundTrip(req); err == nil {
		_ = res.Body.Close()
	}
}
