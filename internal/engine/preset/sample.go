// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/evidence"
)

// The prompts of a sample. Any language model goes on with different tokens.
const (
	samplePrompt  = "1, 2, 3, 4, 5, 6, 7, 8,"
	sampleMessage = "Count from one to ten."
)

// sampleRequest is one way to ask for a sample. Its temperature is 1, at which a healthy model does
// not loop.
type sampleRequest struct {
	path string
	body map[string]any
	// parsed is set if the server parses the output, and so may keep all of a short one back.
	parsed bool
}

// Sample has a model generate a few tokens through the OpenAI API.
func (c *client) Sample(ctx context.Context, model string) (evidence.Sample, error) {
	completion := map[string]any{"prompt": samplePrompt}
	chat := map[string]any{"messages": []any{map[string]any{"role": "user", "content": sampleMessage}}}
	for _, body := range []map[string]any{completion, chat} {
		body["model"] = model
		body["max_tokens"] = evidence.SampleTokens
		body["temperature"] = 1
	}
	return c.sample(ctx,
		sampleRequest{path: "/v1/completions", body: completion},
		sampleRequest{path: "/v1/chat/completions", body: chat, parsed: true},
	)
}

// sample returns the first good answer to the requests. It returns a bad one only if the model has
// no other.
func (c *client) sample(ctx context.Context, requests ...sampleRequest) (evidence.Sample, error) {
	var bad evidence.Sample
	result := evidence.ErrNoSample
	for _, request := range requests {
		began := time.Now()
		response, err := c.post(ctx, request.path, request.body)
		err = canaryResult(response, err)
		if errors.Is(err, ErrUnsupported) {
			continue
		}
		if response != nil && response.status == http.StatusInternalServerError {
			return evidence.Sample{Failed: true}, nil // an image model would make an image of the next request
		}
		if err != nil {
			return evidence.Sample{}, err
		}

		answer, ok := evidence.ReadAnswer(response.body)
		keptBack := request.parsed && answer.Text == "" && answer.Tokens >= evidence.SampleTokens
		if !ok || keptBack {
			continue
		}
		sample := evidence.Sample{Answer: answer, Took: time.Since(began)}
		if sample.Defect() == "" {
			return sample, nil
		}
		bad = sample
		result = nil
	}
	return bad, result
}

// Sample leaves a sleeping engine alone, as Canary does.
func (s *vllm) Sample(ctx context.Context, model string) (evidence.Sample, error) {
	if err := s.checkAwake(ctx); err != nil {
		return evidence.Sample{}, err
	}
	return s.client.Sample(ctx, model)
}

// Sample asks only a model that generates.
func (s *sglang) Sample(ctx context.Context, model string) (evidence.Sample, error) {
	if s.embeds.Load() {
		return evidence.Sample{}, evidence.ErrNoSample
	}
	return s.client.Sample(ctx, model)
}

// Sample asks the model that counts, with the options that it was loaded with.
func (s *ollama) Sample(ctx context.Context, _ string) (evidence.Sample, error) {
	requests, err := s.sampleRequests(ctx, s.model())
	if err != nil {
		return evidence.Sample{}, err
	}
	return s.sample(ctx, requests...)
}

// sampleRequests returns the ways to ask a model for a sample, unless that would load it.
func (s *ollama) sampleRequests(ctx context.Context, name string) ([]sampleRequest, error) {
	_, models, err := s.memory(ctx)
	if err != nil {
		return nil, err
	}
	model, inMemory := find(models, name)
	if !inMemory || model.isExpiring() {
		return nil, fmt.Errorf("%w: Ollama does not have the model in memory", hastate.ErrPrecondition)
	}

	options := s.asRequested(ctx, model).options(map[string]any{"num_predict": evidence.SampleTokens, "temperature": 1})
	raw := map[string]any{"prompt": samplePrompt, "raw": true}
	templated := map[string]any{"prompt": sampleMessage}
	for _, body := range []map[string]any{raw, templated} {
		body["model"] = model.Name
		body["stream"] = false
		body["options"] = options
	}
	return []sampleRequest{
		{path: "/api/generate", body: raw},
		{path: "/api/generate", body: templated, parsed: true},
	}, nil
}
