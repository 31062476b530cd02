// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"sync"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/protocol"
)

const (
	// quickAnswer is the longest that a request may have taken to stand in for a canary.
	quickAnswer = 5 * time.Second
	// outdoneTime is how long the count of outdone requests outlasts the latest one.
	outdoneTime = 2 * time.Minute
	// mutualTime is how long it counts that the server has outdone another.
	mutualTime = 10 * time.Minute
)

// The arguments of Visit.noteFailure.
const hung, notHung = true, false

// knownRequests has the requests that are known to be good, because this server or another has answered
// them. It is safe for concurrent use.
type knownRequests struct {
	mu sync.Mutex
	// served is evidence.Work.Served.
	served *servedRequests
	// comparisons is a ring of the latest failures, and next its oldest entry.
	comparisons [32]comparison
	next        int

	// outdone lacks InRun and Mutual. outdoneAt is when it last grew.
	outdone   evidence.Outdone
	outdoneAt time.Time
	// wonAt is when the server last served a request that another had failed.
	wonAt time.Time
}

// comparison is what this server and another have made of one request. Either news may come first.
type comparison struct {
	digest string
	// failed is nil until the request has failed here.
	failed *knownRequest
	// servedIn is how long another server has taken for it, or 0.
	servedIn time.Duration
}

// noteServed records a request that has ended well.
func (v *Visit) noteServed() {
	if v.failed.Load() || !v.request.Info.NeedsEngine {
		return
	}
	server := v.server
	server.overtaken.noteFinished(v.attempt)

	hasSamples := v.request.Info.Generates && kinds.Of(server.Kind).OpenAI
	if v.sent.url == nil || hasSamples || time.Since(v.attempt.SentAt()) > quickAnswer {
		return
	}
	request := v.sent
	request.model = server.status().Model
	request.timeout = 2 * quickAnswer
	server.known.mu.Lock()
	defer server.known.mu.Unlock()
	server.known.served = server.known.served.with(&request)
}

// noteFailure records that the server has failed the request, in case another then serves it.
func (v *Visit) noteFailure(hung bool) {
	if v.failed.Swap(true) || v.request.Digest == "" {
		return
	}
	request := v.sent
	request.hung = hung
	v.server.compare(v.request.Digest, func(c *comparison) { c.failed = &request })
}

// NoteComparison records that a request which one server had failed was served by another. This one may
// be either. s may be nil.
func (s *Server) NoteComparison(news protocol.Comparison) {
	switch {
	case s == nil || news.Digest == "":
	case news.Won:
		s.known.mu.Lock()
		defer s.known.mu.Unlock()
		s.known.wonAt = time.Now()
	default:
		s.compare(news.Digest, func(c *comparison) { c.servedIn = max(news.Took, time.Millisecond) })
	}
}

// compare adds one side of a comparison, and counts the request once it has both. So another gate's word
// alone counts for nothing.
func (s *Server) compare(digest string, add func(*comparison)) {
	const slowerFactor = 3
	known := &s.known
	known.mu.Lock()
	defer known.mu.Unlock()
	entry := known.comparisonOf(digest)
	add(entry)
	if entry.failed == nil || entry.servedIn == 0 {
		return
	}

	request := entry.failed
	request.timeout = min(max(quickAnswer, slowerFactor*entry.servedIn), outdoneTime)
	*entry = comparison{}
	known.outdoneAt = time.Now()
	if request.url != nil {
		known.outdone.Request = request
		known.outdone.Hung = request.hung
	}
	if !request.hung { // it may only have met a pause
		known.outdone.Count++
		s.badAnswers.confirm()
	}
}

// comparisonOf returns a request's entry, which may displace the oldest. The caller holds mu.
func (k *knownRequests) comparisonOf(digest string) *comparison {
	for i := range k.comparisons {
		if k.comparisons[i].digest == digest {
			return &k.comparisons[i]
		}
	}
	entry := &k.comparisons[k.next]
	k.next = (k.next + 1) % len(k.comparisons)
	*entry = comparison{digest: digest}
	return entry
}

// addTo sets the fields of work that are about these requests. It first forgets the failures of a
// process that has ended.
func (k *knownRequests) addTo(work *evidence.Work, status InstanceStatus, now time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if status.Failed {
		clear(k.comparisons[:])
	}
	if status.Failed || now.Sub(k.outdoneAt) >= outdoneTime {
		k.outdone = evidence.Outdone{}
	}

	work.Outdone = k.outdone
	work.Outdone.Mutual = now.Sub(k.wonAt) < mutualTime
	if k.served != nil && k.served[0].model == status.Model {
		work.Served = k.served
	}
}
