// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"slices"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
)

const (
	// loadedLag is how long the health checks may take to show a model that a request has loaded.
	loadedLag = time.Second
	// maxRequested keeps a report small, although clients choose the names.
	maxRequested     = 8
	maxRequestedName = 256
)

// requestedModels are the models of a server's latest requests.
type requestedModels struct {
	names  []string
	seenAt time.Time
}

// updateLoaded puts the models of a server that swaps them into its offer. If its requests are all for
// models that are not in memory, it is loading those, and they count too. Otherwise it would look empty
// during a swap, and attract the next one.
func (s *Server) updateLoaded(requested *requestedModels) {
	if names := s.runningModels(); len(names) > 0 {
		*requested = requestedModels{names, time.Now()}
	}

	var offer balance.Offer
	if old := s.offer.Load(); old != nil {
		offer = *old
	}
	loaded := s.LoadedModels()
	offer.SetLoaded(loaded)
	if time.Since(requested.seenAt) < loadedLag && !slices.ContainsFunc(requested.names, offer.HasLoaded) {
		offer.SetLoaded(slices.Concat(loaded, requested.names))
	}
	s.offer.Store(&offer)
}

// runningModels returns the models that the running requests name.
func (s *Server) runningModels() (names []string) {
	for _, attempt := range s.runningAttempts() {
		info := &attempt.Request.Info
		fits := len(names) < maxRequested && len(info.ModelName) <= maxRequestedName
		if fits && info.RunsModel && info.ModelName != "" && !slices.Contains(names, info.ModelName) {
			names = append(names, info.ModelName)
		}
	}
	return names
}
