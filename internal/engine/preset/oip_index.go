// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"slices"
	"time"
)

// Triton lists its model store for each index request, and the store may be a cloud bucket.
const (
	// indexTTL is how long an index with a ready model, or an error, is reused.
	indexTTL = 30 * time.Second
	// pendingIndexTTL is how long an index without a ready model is reused.
	pendingIndexTTL = 2 * time.Second
)

// repositoryIndex is the cached result of an index request.
type repositoryIndex struct {
	// entries are from the last request that succeeded. listed is false if none has.
	entries []entry
	listed  bool
	// err is the error of the last request.
	err error
	// ready is what the readiness endpoint said at that time.
	ready   bool
	expires time.Time
}

// firstReady returns the configured model, or any model, if the index shows it as ready.
func (s *oip) firstReady(entries []entry) string {
	i := slices.IndexFunc(entries, func(e entry) bool {
		return e.State == "READY" && (s.model == "" || e.Name == s.model)
	})
	if i < 0 {
		return ""
	}
	return entries[i].Name
}

// cachedIndex returns the index. It lists the repository only if the cached index has expired or
// the readiness endpoints, which are cheap, contradict it.
func (s *oip) cachedIndex(ctx context.Context, ready bool) *repositoryIndex {
	ctx, cancel := half(ctx)
	defer cancel()
	last := s.listing.Load()
	if last != nil &&
		last.ready == ready &&
		time.Now().Before(last.expires) &&
		(last.err != nil || s.stillLoaded(ctx, last.entries)) {
		return last
	}
	entries, err := s.index(ctx)
	next := &repositoryIndex{
		entries: entries,
		listed:  err == nil,
		err:     err,
		ready:   ready,
		expires: time.Now().Add(indexTTL),
	}
	switch {
	case err != nil && last != nil:
		next.entries = last.entries
		next.listed = last.listed
	case err == nil && s.firstReady(entries) == "":
		next.expires = time.Now().Add(pendingIndexTTL)
	}
	s.listing.CompareAndSwap(last, next) // a load may have invalidated it meanwhile
	return next
}

// stillLoaded checks a model of a cached index, because a server stays ready when its last model
// is unloaded. Probe has already checked a configured model.
func (s *oip) stillLoaded(ctx context.Context, entries []entry) bool {
	model := s.firstReady(entries)
	if s.model != "" || model == "" {
		return true
	}
	ready, _, err := s.ready(ctx, model)
	return err == nil && ready
}

// invalidateIndex makes the next Probe list the repository.
func (s *oip) invalidateIndex() { s.listing.Store(&repositoryIndex{}) }
