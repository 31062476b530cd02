// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// swappingOllama is an Ollama that loads and unloads its models as requests name them. What it has in
// memory says nothing about its health or its version, so only InMemory shows that.
type swappingOllama struct {
	*ollama
	latest atomic.Pointer[swapState]

	probeMu sync.Mutex // guards all below
	// runners is equal for the models that share a runner, by their digests. It is "" if it is unknown.
	runners map[string]string
	// wasOnGPU has the digests of the models that have had memory on a GPU.
	wasOnGPU map[string]bool
}

// swapState is the result of InMemory.
type swapState struct {
	models []*pb.ModelRef
	memory evidence.Memory
}

// Probe says READY of a server without a model in memory too, and of one that is loading a model.
func (s *swappingOllama) Probe(ctx context.Context) Probe {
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

	// A client may have asked for that, and an ejected server would never replace the model.
	if fellToCPU := s.noteMemory(ctx, models); fellToCPU != "" {
		ready.Warning = fellToCPU + " was on a GPU, and now runs on the CPU: check the GPU, and run 'ollama stop " +
			fellToCPU + "'"
	}
	if pulled := s.recentlyStored(ctx); len(models) == 0 && pulled != nil && len(pulled) == 0 {
		ready.Warning = s.pullAdvice("MODEL")
	}
	return ready
}

// noteMemory updates the result of InMemory. It returns a model that was on a GPU before, if none is
// now, and otherwise "".
func (s *swappingOllama) noteMemory(ctx context.Context, models []loaded) (fellToCPU string) {
	s.probeMu.Lock()
	defer s.probeMu.Unlock()
	before, _ := s.InMemory()

	var state swapState
	for _, m := range models {
		state.models = append(state.models, m.ref())
		isNew := !slices.ContainsFunc(
			before,
			func(ref *pb.ModelRef) bool { return ref.GetDigest() == m.ref().GetDigest() },
		)
		if isNew {
			s.store.Store(nil) // it may have been pulled since the list was read
		}
	}
	for _, m := range s.settled(ctx, models) {
		state.memory.Models = append(state.memory.Models, untagged(m.Name))
		if m.SizeVRAM > 0 {
			s.wasOnGPU[m.Digest] = true
		} else if m.Size > 0 && s.wasOnGPU[m.Digest] {
			fellToCPU = untagged(m.Name)
		}
	}
	if slices.ContainsFunc(models, func(m loaded) bool { return m.SizeVRAM > 0 }) {
		fellToCPU = "" // the GPU works, so that was a client's or Ollama's choice
	}
	state.memory.Variants = s.findVariants(ctx, models)
	s.latest.Store(&state)
	return fellToCPU
}

// InMemory returns the models that were in memory at the last Probe, or on their way there, and more
// about them.
func (s *swappingOllama) InMemory() ([]*pb.ModelRef, evidence.Memory) {
	if state := s.latest.Load(); state != nil {
		return state.models, state.memory
	}
	return nil, evidence.Memory{}
}

// isExpiring reports whether Ollama may unload a model before a request reaches it. One whose time
// has passed stays because it is in use.
func (m loaded) isExpiring() bool {
	left := time.Until(m.Expires)
	return left > 0 && left < time.Second
}

// Sample asks a model that is in memory, and loads none. It sends both requests at once, because a
// client could have the model unloaded between them.
func (s *swappingOllama) Sample(ctx context.Context, model string) (evidence.Sample, error) {
	requests, err := s.sampleRequests(ctx, tagged(model))
	if err != nil {
		return evidence.Sample{}, err
	}

	var second evidence.Sample
	var secondErr error
	var sending sync.WaitGroup
	sending.Go(func() { second, secondErr = s.sample(ctx, requests[1]) })
	first, err := s.sample(ctx, requests[0])
	sending.Wait()
	if err != nil || secondErr == nil && second.Defect() == "" {
		return second, secondErr
	}
	return first, nil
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
	case len(models) == 0 || models[0].isExpiring(): // it is the last to expire
		return nil
	}
	return s.askForToken(ctx, models[0].Name, models[0])
}
