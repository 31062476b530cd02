// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"time"
)

// stored is a model that Ollama has pulled.
type stored struct {
	Name   string
	Digest string
	Size   int64
	// RemoteHost is set for a model that runs in Ollama's cloud.
	RemoteHost string `json:"remote_host"`
}

// storeList is a cached list of pulled models.
type storeList struct {
	models  []stored
	expires time.Time
}

// stored lists the pulled models. It returns nil if the request fails.
func (s *ollama) stored(ctx context.Context) []stored {
	var list struct{ Models []stored }
	if a, err := s.get(ctx, "/api/tags"); err != nil || !a.ok() || a.read(&list) != nil {
		return nil
	}
	return list.Models
}

// recentlyStored is stored with a cache, because Ollama reads every manifest for the list.
func (s *ollama) recentlyStored(ctx context.Context) []stored {
	list := s.store.Load()
	if list == nil || time.Now().After(list.expires) {
		ctx, cancel := half(ctx)
		defer cancel()
		list = &storeList{s.stored(ctx), time.Now().Add(indexTTL)}
		s.store.Store(list)
	}
	return list.models
}

// LoadsOnDemand implements OnDemandLoader.
func (s *ollama) LoadsOnDemand(ctx context.Context) bool { return len(s.stored(ctx)) > 0 }
