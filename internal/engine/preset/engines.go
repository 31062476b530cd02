// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"strconv"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/evidence"
)

// maxEngines bounds the engines of one server that are told apart.
const maxEngines = 256

// engineLabels begin the labels that number an engine, in vLLM and in SGLang.
var engineLabels = [][]byte{[]byte(`engine="`), []byte(`dp_rank="`)}

// engineOf returns the number of the engine that a sample's labels name, or "".
func engineOf(labels []byte) string {
	for _, name := range engineLabels {
		before, after, found := bytes.Cut(labels, name)
		isWholeName := bytes.HasSuffix(before, []byte("{")) || bytes.HasSuffix(before, []byte(","))
		if !found || !isWholeName {
			continue
		}
		value, _, _ := bytes.Cut(after, []byte(`"`))
		if _, err := strconv.ParseUint(string(value), 10, 16); err == nil {
			return string(value)
		}
	}
	return ""
}

// addToEngine adds a sample to the part of the series that its engine has.
func (s *series) addToEngine(labels []byte, value float64) {
	engine := engineOf(labels)
	if engine == "" {
		return
	}
	if s.engines == nil {
		s.engines = map[string]series{}
	}
	part, known := s.engines[engine]
	if known || len(s.engines) < maxEngines {
		part.add(labels, value)
		s.engines[engine] = part
	}
}

// enginesOf returns the counters of each engine, or nil if the server has only one.
func enginesOf(steps, reading, running, queued, waitReasons series) *evidence.Engines {
	if len(steps.engines) < 2 {
		return nil
	}
	engines := evidence.Engines{}
	for name, own := range steps.engines {
		requests := running.engines[name].sum + queued.engines[name].sum - waitReasons.engines[name].deferred
		engines[name] = evidence.Engine{
			Steps:    own.count(),
			Reading:  math.Float64bits(reading.engines[name].sum),
			Requests: series{sum: requests}.count32(),
		}
	}
	return &engines
}

// engineKey is the key of a context whose requests go to one engine of vLLM.
type engineKey struct{}

// CanaryAt is Canary for one engine. A release that does not know the header chooses any.
func (s *vllm) CanaryAt(ctx context.Context, engine string) error {
	return s.Canary(context.WithValue(ctx, engineKey{}, engine))
}

// CanaryAt is Canary for one engine.
func (s *sglang) CanaryAt(ctx context.Context, engine string) error {
	rank, err := strconv.Atoi(engine)
	if err != nil {
		return fmt.Errorf("%w: engine %q is not a number", hastate.ErrInvalid, engine)
	}
	if s.embeds.Load() {
		return s.Nudge(ctx)
	}
	return canaryResult(s.post(ctx, "/generate", map[string]any{
		"text":               "a",
		"sampling_params":    map[string]any{"max_new_tokens": 1, "temperature": 0},
		"routed_dp_rank":     rank,
		"data_parallel_rank": rank, // its name in older releases
	}))
}
