// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"slices"
)

// minDefaultContext is the smallest context that Ollama gives a request without num_ctx.
const minDefaultContext = 4096

// contextCap is the context to which Ollama reduces a default request for a model; 0 if unknown.
type contextCap struct {
	digest string
	tokens int
}

// asRequested returns a loaded model with the context that its clients ask for; 0 is the default.
// Ollama lists the context after capping it at the model's limit, but 0.24 compares requests
// before that. Asking for the listed value would reload the model, and so would the next client.
func (s *ollama) asRequested(ctx context.Context, m loaded) loaded {
	if m.Context > 0 && m.Context == s.contextCap(ctx, m) {
		m.Context = 0
	}
	return m
}

// contextCap returns the model's limit if reaching it most likely means that the default was
// capped: the limit is at most the default, or it is an embedding model, whose clients rarely set
// num_ctx.
func (s *ollama) contextCap(ctx context.Context, m loaded) int {
	if known := s.capped.Load(); known != nil && known.digest == m.Digest {
		return known.tokens
	}
	var show struct {
		Info         map[string]any `json:"model_info"`
		Capabilities []string
	}
	a, err := s.post(ctx, "/api/show", map[string]any{"model": m.Name})
	if err != nil || !a.ok() || a.read(&show) != nil {
		return 0
	}
	architecture, _ := show.Info["general.architecture"].(string)
	limit, _ := show.Info[architecture+".context_length"].(float64)
	if limit > minDefaultContext && !slices.Contains(show.Capabilities, "embedding") {
		limit = 0
	}
	s.capped.Store(&contextCap{m.Digest, int(limit)})
	return int(limit)
}
