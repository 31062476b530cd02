// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"sync/atomic"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// swappingOllama is an Ollama that loads and unloads its models as requests name them. What it has in
// memory says nothing about its health or its version, so only InMemory shows that.
type swappingOllama struct {
	*ollama
	inMemory atomic.Pointer[[]*pb.ModelRef]
}

// Look says READY of a server without a model in memory too, and of one that is loading a model.
func (s *swappingOllama) Look(ctx context.Context) Look {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	limited, cancelList := half(ctx)
	defer cancelList()
	ready := seen(pb.InstanceState_INSTANCE_STATE_READY, nil, "it loads models on demand")

	a, models, err := s.memory(limited)
	if err != nil {
		if l := s.unlisted(ctx, err); l.Reach != Answered {
			return l
		}
		return ready // a load blocks the list
	}
	if !a.ok() {
		return s.strange(ctx, "ollama", a)
	}

	var refs []*pb.ModelRef
	for _, m := range models {
		refs = append(refs, m.ref())
	}
	s.inMemory.Store(&refs)
	if len(models) > 0 {
		s.store.Store(nil) // it may be from before the first pull
	} else if pulled := s.recentlyStored(ctx); pulled != nil && len(pulled) == 0 {
		ready.Warning = s.pullAdvice("MODEL")
	}
	return ready
}

// InMemory returns the models that were in memory at the last Look, or on their way there.
func (s *swappingOllama) InMemory() []*pb.ModelRef {
	if models := s.inMemory.Load(); models != nil {
		return *models
	}
	return nil
}

// Canary tests a model that is in memory, and loads none. Without one, the server only has to respond.
func (s *swappingOllama) Canary(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	a, models, err := s.memory(ctx)
	switch {
	case err != nil:
		return err
	case !a.ok():
		return a.err()
	case len(models) == 0:
		return nil
	}
	return s.askForToken(ctx, models[0].Name, models[0])
}
