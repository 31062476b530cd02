// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bytes"
	"cmp"
	"io"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// NotePeers records the latest reports of the pool's servers, with which the health checks compare this
// one. It keeps the slice. s may be nil.
func (s *Server) NotePeers(servers []balance.Server) {
	if s == nil {
		return
	}
	s.peers.Store(&servers)
	for _, server := range servers {
		s.noteAnsweredAfter(server.LongestAnswered)
	}
}

// slowdown returns evidence.Work.Slowdown.
func (s *Server) slowdown(pace balance.Pace) evidence.Slowdown {
	peers := s.peers.Load()
	if peers == nil {
		return evidence.Slowdown{}
	}
	return balance.Slowdown(*peers, balance.Server{Node: s.gate.cfg.Node, Weight: cmp.Or(s.Weight, 1), Pace: pace})
}

// measure records the server's pace from a response.
func (v *Visit) measure(res *http.Response) {
	if res.StatusCode != http.StatusOK {
		return
	}
	slots := &v.server.slots
	info := &v.request.Info

	// Time a stream by its events. watchAnswer times other text by its tokens. The time of any other
	// response says more about its request than about the server.
	if info.Generates && info.Dialect.Frames(res) {
		exchange.SetReader(res, &pacedStream{Reader: res.Body, slots: slots})
	}
	// A request that generates no text takes a single batch: see adjustWindow.
	if info.RunsModel && !info.Generates {
		slots.mu.Lock()
		defer slots.mu.Unlock()
		slots.singleBatch = slots.singleBatch.Add(time.Now())
	}
}

// pacedStream measures the wait for a stream's events. The time of a slow client does not count.
type pacedStream struct {
	io.Reader
	slots *slots
	// waited is the time that the reads of the current sample have taken.
	waited time.Duration
	// longest is the longest of those reads.
	longest time.Duration
	// events counts the events in the current sample.
	events int
}

// Read implements io.Reader.
func (p *pacedStream) Read(buffer []byte) (int, error) {
	const (
		fullSample = 64 // events
		minSample  = 8  // events, at the end of the stream or after slowSample
		slowSample = 8 * time.Second
	)
	began := time.Now()
	n, err := p.Reader.Read(buffer)
	wait := time.Since(began)

	p.waited += wait
	p.longest = max(p.longest, wait)
	p.events += bytes.Count(buffer[:n], []byte("}\n")) // each event ends a line of JSON

	isDue := err != nil || p.waited-p.longest >= slowSample
	if p.events >= fullSample || (isDue && p.events >= minSample) {
		p.recordSample()
	}
	return n, err
}

// recordSample records the mean time between events, and starts the next sample. It leaves out the
// longest wait, which is for the queue and the prompt.
func (p *pacedStream) recordSample() {
	p.slots.mu.Lock()
	defer p.slots.mu.Unlock()
	perEvent := (p.waited - p.longest) / time.Duration(p.events-1)
	p.slots.meter.Events.Add(time.Now(), perEvent)

	p.waited = 0
	p.longest = 0
	p.events = 0
}
