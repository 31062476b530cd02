// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// sdkTries is how often an SDK sends a request.
const sdkTries = 3

// direct is the twin's access: least connections over all clients, and the two retries of OpenAI's
// SDKs. A conversation or a background job stays with its server while that one's port is open.
type direct struct {
	run *run
	// slots has a value for each request, if the operator has set a hard limit.
	slots chan struct{}
	// run.mu guards the fields below.
	connections []int
	withdrawn   []bool
	// homes has the server of each conversation and background job so far.
	homes map[prefix]int
	ties  *rand.Rand
}

func openDirect(r *run) access {
	r.isTwin = true
	return &direct{
		run:         r,
		slots:       make(chan struct{}, r.engine.slots*len(r.engines)),
		connections: make([]int, len(r.engines)),
		withdrawn:   make([]bool, len(r.engines)),
		homes:       map[prefix]int{},
		ties:        rand.New(rand.NewPCG(r.seed, 1)),
	}
}

// hangLimit stands for a liveness probe that never errs.
func (*direct) hangLimit() time.Duration { return 30 * s }

func (*direct) servesOtherGroup() bool { return false }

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

// choose takes a connection for a job, at a server whose port is open if there is one.
func (d *direct) choose(id int) (server int) {
	j := d.run.jobs[id]
	topic := prefixOf(id, j)
	if j.background {
		topic = prefix{document: id + 1}
	}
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
		if home, stays := d.homes[topic]; stays && slices.Contains(open, home) {
			server = home
		}
		if topic != (prefix{}) {
			d.homes[topic] = server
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
	return roundTripper(func(req *http.Request) (*http.Response, error) {
		if d.run.engine.hardLimit() {
			select {
			case d.slots <- struct{}{}:
				context.AfterFunc(req.Context(), func() { <-d.slots })
			case <-req.Context().Done():
				return nil, req.Context().Err()
			}
		}
		id, err := strconv.Atoi(req.Header.Get(jobHeader))
		must(err)
		for tries := 1; ; tries++ {
			server, try := d.choose(id), req.Clone(req.Context())
			release := func() { d.run.change(func() { d.connections[server]-- }) }
			try.URL.Host = addresses[server]
			try.Body, _ = req.GetBody()
			res, err := through.RoundTrip(try)
			isLast := tries == sdkTries
			if err == nil && (res.StatusCode < http.StatusInternalServerError || isLast) {
				context.AfterFunc(req.Context(), release)
				return res, nil
			}
			if err == nil {
				_, _ = io.Copy(io.Discard, res.Body)
				_ = res.Body.Close()
			}
			release()
			if isLast {
				return nil, err
			}
			if err := retry.Sleep(req.Context(), time.Duration(tries)*500*ms); err != nil {
				return nil, err
			}
		}
	})
}
