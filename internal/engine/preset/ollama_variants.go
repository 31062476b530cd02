// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// Ollama has one runner for a set of weights, and lists only the name that has loaded it. That runner
// also serves each variant, such as a copy or a model with another system prompt.

// runnerParameter matches the parameters of a model that make Ollama restart a runner if they differ.
var runnerParameter = regexp.MustCompile(`(?m)^(?:num_ctx|num_batch|num_gpu|main_gpu|use_mmap|num_thread) .*$`)

// findVariants returns the pulled models that a model in memory serves too, with that model's name.
// s.probeMu must be held.
func (s *swappingOllama) findVariants(ctx context.Context, inMemory []loaded) map[string]string {
	pulled := s.recentlyStored(ctx)
	s.learnOneRunner(ctx, pulled)

	variants := map[string]string{}
	for _, m := range inMemory {
		runner := s.runners[m.Digest]
		for _, other := range pulled {
			if runner != "" && s.runners[other.Digest] == runner && other.Name != m.Name {
				variants[untagged(other.Name)] = untagged(m.Name)
			}
		}
	}
	return variants
}

// learnOneRunner adds the next unknown model to s.runners. Ollama reads a model's header for that, so
// asking for all at once would delay the probe.
func (s *swappingOllama) learnOneRunner(ctx context.Context, pulled []stored) {
	if pulled == nil {
		return
	}
	maps.DeleteFunc(s.runners, func(digest, _ string) bool {
		return !slices.ContainsFunc(pulled, func(m stored) bool { return m.Digest == digest })
	})
	next := slices.IndexFunc(pulled, func(m stored) bool {
		_, isKnown := s.runners[m.Digest]
		return !isKnown && m.RemoteHost == "" // Ollama would ask its cloud about any other
	})
	if next < 0 {
		return
	}

	ctx, cancel := half(ctx)
	defer cancel()
	response, err := s.post(ctx, "/api/show", map[string]string{"model": pulled[next].Name})
	if err != nil {
		return // the next probe asks again
	}
	shown, _ := asJSON(response, nil) // a model that it cannot show has no variants
	runner := blobsOf(shown.Get("modelfile").Str)
	if runner != "" {
		parameters := runnerParameter.FindAllString(shown.Get("parameters").Str, -1)
		slices.Sort(parameters) // their order is random
		runner += strings.Join(parameters, "\n")
	}
	s.runners[pulled[next].Digest] = runner
}

// untagged is a model's name without the default tag.
func untagged(name string) string { return strings.TrimSuffix(name, ":latest") }
