// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/hastate/hastate/internal/base/prefill"
)

// continuation reports whether a gate could have a ready server continue another's chat response.
// It returns nothing for servers without a chat API.
func continuation(ctx context.Context, s Server, look Look) []Finding {
	var c *client
	fields := map[string]any{"add_generation_prompt": false, "continue_final_message": true}
	switch s := s.(type) {
	case *vllm:
		c = s.client
	case *sglang:
		c = s.client
	case *tgi:
		c = s.client
	case *llamacpp:
		c = s.client
	case *openai:
		c = s.client
	case *ollama:
		_, models, _ := s.memory(ctx) // the probe reports a server that does not respond
		m, _ := find(models, s.model())
		c, fields["model"], fields["options"] = s.client, cmp.Or(m.Name, s.model()), s.asRequested(ctx, m).options(map[string]any{})
	default:
		return nil
	}
	if fields["model"] == nil && len(look.Models) > 0 {
		fields["model"] = cmp.Or(c.cfg.Model, look.Models[0].GetName())
	}
	f := Finding{What: "resume", Result: FindingMissing}
	support, err := c.probePrefill(ctx, fields)
	if f.Text = support.String(); err != nil {
		f.Text = err.Error()
	} else if support.Text {
		f.Result = FindingOK
	}
	return []Finding{f}
}

func (c *client) probePrefill(ctx context.Context, fields map[string]any) (prefill.Support, error) {
	encoded, err := json.Marshal(fields)
	if err != nil {
		return prefill.Support{}, fmt.Errorf("encode the probe: %w", err)
	}
	return prefill.Probe(func(path string, body []byte) (int, []byte, error) {
		a, err := c.post(ctx, path, json.RawMessage(body))
		if err != nil {
			return 0, nil, err
		} else if a.status == http.StatusUnauthorized {
			return 0, nil, ErrKey
		}
		return a.status, a.body, nil
	}, string(encoded))
}
