// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"testing"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// A template that changes some prompts must not cost the other requests their continuation.
func TestObstacle_OnlyWhereThePromptChanges(t *testing.T) {
	const (
		user    = `{"role":"user","content":"Hi"}`
		call    = `,{"role":"assistant","reasoning":null,"tool_calls":[]},{"role":"tool","content":"1"}`
		thought = `,{"role":"assistant","reasoning":"Hm","tool_calls":[]},{"role":"tool","content":"1"}`
		blocks  = `,{"role":"assistant","content":[{"type":"thinking","thinking":"Hm"}]},{"role":"user","content":[{"type":"tool_result"}]}`
		items   = `,{"type":"reasoning"},{"type":"function_call"},{"type":"function_call_output"}`
	)
	all := prefill.Support{Server: prefill.VLLM, Text: true, Reasoning: true, TextAfterReasoning: true}
	needs, loses := all, all
	needs.NeedsReasoning, loses.LosesReasoning = true, true
	for name, c := range map[string]struct {
		api                        *Dialect
		input                      string
		support                    prefill.Support
		reasoning, text, continues bool
	}{
		"in needed reasoning":      {Chat, user, needs, true, false, true},
		"after needed reasoning":   {Chat, user, needs, true, true, true},
		"without needed reasoning": {Chat, user, needs, false, true, false},
		"first turn":               {Chat, user, loses, true, true, true},
		"call without reasoning":   {Chat, user + call, loses, true, true, true},
		"call of an earlier turn":  {Chat, user + thought + "," + user, loses, true, true, true},
		"call with reasoning":      {Chat, user + thought, loses, true, true, false},
		"call in Messages":         {Messages, user + blocks, loses, true, true, false},
		"call in Responses":        {Responses, user + items, loses, true, true, false},
	} {
		r := c.api.Parse([]byte(`{"tools":[{"type":"function"}],"` + c.api.Input[0] + `":[` + c.input + `]}`))
		if o := r.Obstacle(c.support, c.reasoning, c.text); (o == nil) != c.continues {
			t.Errorf("%s: the obstacle is %v", name, o)
		}
	}
}
