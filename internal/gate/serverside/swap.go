// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"cmp"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
)

const (
	// loadedLag is how long the health checks may take to show a model that a request has loaded.
	loadedLag = time.Second
	// maxModelName keeps a report small, although clients choose the names.
	maxModelName = 256
)

// requestedModels are the models of a server's latest requests.
type requestedModels struct {
	// names has one for each request, the newest last.
	names  []string
	seenAt time.Time
}

// updateLoaded puts the models of a server that swaps them into its offer.
//
// While a request waits for a load, the offer says what the server will have afterward. It takes its
// requests in order, so of their models, only that of the newest is certain. With what it has now, it
// would look empty during a swap, and attract the next one. And the clients of two models could take
// turns at it forever, beside an idle server.
func (s *Server) updateLoaded(requested *requestedModels) {
	if names := s.runningModels(); len(names) > 0 {
		*requested = requestedModels{names, time.Now()}
	}

	var offer balance.Offer
	if old := s.offer.Load(); old != nil {
		offer = *old
	}
	loaded, variants := s.LoadedModels()
	offer.SetLoaded(loaded, variants)

	isMissing := func(model string) bool { return !offer.HasLoaded(model) }
	if names := requested.names; time.Since(requested.seenAt) < loadedLag && slices.ContainsFunc(names, isMissing) {
		offer.SetLoaded(append(balance.Without(loaded, names), names[len(names)-1]), variants)
	}
	s.offer.Store(&offer)
}

// awaitsLoad returns evidence.Work.AwaitsLoad.
func (s *Server) awaitsLoad() bool {
	if s.LoadedModels == nil {
		return false
	}
	loaded, _ := s.LoadedModels()
	return len(balance.Without(s.runningModels(), loaded)) > 0
}

// loadedAs returns the name under which a server that swaps its models has one in memory. It is "" if
// it has not, and for any other server.
func (s *Server) loadedAs(model string) string {
	if s.LoadedModels == nil {
		return ""
	}
	loaded, variants := s.LoadedModels()
	model = balance.PlainName(model)
	if !slices.ContainsFunc(loaded, func(name string) bool { return balance.PlainName(name) == model }) {
		return variants[model]
	}
	return model
}

// suspectsAnother reports whether the latest bad answer came from another model that is still in memory.
// Each has a process of its own, so a good answer of this model says nothing about that one.
func (s *Server) suspectsAnother(model string) bool {
	if s.LoadedModels == nil {
		return false
	}
	suspect := s.loadedAs(s.badAnswers.latestModel())
	return suspect != "" && suspect != s.loadedAs(model)
}

// runningModels returns the model of each running request, the newest last. A variant counts as the
// model in memory that serves it.
func (s *Server) runningModels() (names []string) {
	byAge := func(a, b *exchange.Attempt) int { return a.Request.Began.Compare(b.Request.Began) }
	for _, attempt := range slices.SortedFunc(slices.Values(s.runningAttempts()), byAge) {
		info := &attempt.Request.Info
		if info.RunsModel && info.ModelName != "" && len(info.ModelName) <= maxModelName {
			names = append(names, cmp.Or(s.loadedAs(info.ModelName), info.ModelName))
		}
	}
	return names
}
