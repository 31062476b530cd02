// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/prefill"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// continuation reports whether a gate could have a ready server continue another's chat response.
// It returns nothing for servers without a chat API.
func continuation(ctx context.Context, kind string, s Server, probe Probe) []Finding {
	switch support, err := checkResume(ctx, kind, s, probe); {
	case err != nil:
		return []Finding{{"resume", FindingMissing, err.Error()}}
	case support == nil:
		return nil
	case support.GetVerified():
		return []Finding{{"resume", FindingOK, support.GetDetail()}}
	default:
		return []Finding{{"resume", FindingMissing, support.GetDetail()}}
	}
}

// CheckResume has a ready server render sample conversations, to find out which chat responses it
// can continue. model selects among Ollama's loaded models, and may be nil. The result has no group
// or node, and is nil for a server that has no chat API or swaps its models.
func CheckResume(ctx context.Context, kind string, cfg Config, model *pb.ModelRef) (*pb.ResumeSupport, error) {
	s, err := Open(kind, cfg)
	if err != nil {
		return nil, err
	}
	defer func() { _ = s.Close() }()
	if o, ok := s.(*ollama); ok && model.GetName() != "" {
		name := nameOf(model)
		o.told.Store(&name)
	}
	probe := s.Probe(ctx)
	if probe.State != pb.InstanceState_INSTANCE_STATE_READY { // Ollama would load the model
		return nil, fmt.Errorf("the server is not ready: %s", probe.Reason)
	}
	return checkResume(ctx, kind, s, probe)
}

// httpServer is a Server that embeds *client.
type httpServer interface{ httpClient() *client }

func (c *client) httpClient() *client { return c }

func checkResume(ctx context.Context, kind string, s Server, probe Probe) (*pb.ResumeSupport, error) {
	h, ok := s.(httpServer)
	if !ok || !kinds.Of(kind).OpenAI {
		return nil, nil
	}
	if _, swaps := s.(*swappingOllama); swaps {
		return nil, nil // each of its models has its own template, and a probe would load the model
	}
	c := h.httpClient()
	fields := map[string]any{"add_generation_prompt": false, "continue_final_message": true}
	if s, ok := s.(*ollama); ok {
		_, models, _ := s.memory(ctx) // the probe reports a server that does not respond
		m, _ := find(models, s.model())
		fields["model"] = cmp.Or(m.Name, s.model())
		fields["options"] = s.asRequested(ctx, m).options(map[string]any{})
	}
	if fields["model"] == nil && len(probe.Models) > 0 {
		fields["model"] = cmp.Or(c.cfg.Model, probe.Models[0].GetName())
	}
	model, _ := fields["model"].(string)
	if servesEmbeddings(ctx, s, model) {
		return nil, nil
	}
	support, err := c.probePrefill(ctx, kinds.Of(kind), fields)
	if err != nil {
		return nil, err
	}
	detail := support.String() + "; " + support.Calls.String()
	return &pb.ResumeSupport{Model: model, Verified: support.Text, Detail: detail}, nil
}

// servesEmbeddings reports whether a server was started for embeddings or reranking. It may still
// render chat prompts, with a default template.
func servesEmbeddings(ctx context.Context, s Server, model string) bool {
	switch s := s.(type) {
	case *sglang:
		return s.embeds.Load()
	case *llamacpp:
		// A request without input runs nothing. Without --embedding, the response is 501.
		a, err := s.post(ctx, "/embeddings", map[string]any{"model": model})
		return err == nil && a.status == http.StatusBadRequest && a.mentions("must be provided")
	}
	return false
}

func (c *client) probePrefill(ctx context.Context, kind kinds.Kind, fields map[string]any) (prefill.Support, error) {
	encoded, err := json.Marshal(fields)
	if err != nil {
		return prefill.Support{}, fmt.Errorf("encode the probe: %w", err)
	}
	post := func(path string, body []byte) (int, []byte, error) {
		a, err := c.post(ctx, path, json.RawMessage(body))
		if err != nil {
			return 0, nil, err
		}
		if a.status == http.StatusUnauthorized {
			return 0, nil, ErrKey
		}
		return a.status, a.body, nil
	}
	support, err := prefill.Probe(prefill.RenderOnly(post, kind), string(encoded))
	if err == nil {
		support.Calls, err = prefill.ProbeCalls(post, string(encoded), support)
	}
	return support, err
}
