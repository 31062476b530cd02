// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"strings"

	"github.com/hastate/hastate/internal/servers/prefill"
)

// extendInline is extendChat for llama.cpp with reasoning_format "none". The server would put an empty
// pair of tags before the text's own, so the text is split at the tags that the server renders. The
// result is "" if the text has nothing but tags.
func extendInline(request string, p Prefix, post prefill.Post) (string, error) {
	const thought, reply = "Sample thought", "Sample reply"
	sample := set(request, "messages", `[{"role":"user","content":"Hello"}]`)
	var prompts [2]string
	for i, body := range []string{sample, extendChat(sample, Prefix{Reasoning: thought, Text: reply})} {
		rendered, err := call(post, "/apply-template", body)
		if err != nil {
			return "", err
		}
		prompts[i] = rendered.Get("prompt").Str
	}
	head, rest, _ := strings.Cut(prompts[1], thought)
	closing, _, _ := strings.Cut(rest, reply)
	if strings.TrimSpace(closing) == "" { // the template has no reasoning
		return extendChat(request, p), nil
	}
	// If the prompt ends with the opening tag, the text may repeat it.
	overlap := min(len(prompts[0]), len(p.Text))
	for !strings.HasSuffix(prompts[0], p.Text[:overlap]) {
		overlap--
	}
	whole := prompts[0] + p.Text[overlap:]
	output, opened := cutTag(whole, head)
	if !opened && !strings.HasPrefix(head, whole) {
		return extendChat(request, p), nil
	}
	reasoning, text, closed := strings.Cut(output, strings.TrimSpace(closing))
	if !opened || strings.TrimSpace(reasoning+text) == "" {
		return "", nil
	} else if !closed {
		return extendChat(request, Prefix{Reasoning: reasoning}), nil
	}
	before, after, _ := strings.Cut(closing, strings.TrimSpace(closing))
	body := extendChat(request, Prefix{Reasoning: strings.TrimSuffix(reasoning, before), Text: strings.TrimPrefix(text, after)})
	return set(body, "continue_final_message", `"content"`), nil // also if there is no text yet
}

// cutTag is strings.CutPrefix for a prefix whose trailing white space is optional.
func cutTag(text, prefix string) (rest string, found bool) {
	if rest, found = strings.CutPrefix(text, prefix); found {
		return rest, true
	}
	return strings.CutPrefix(text, strings.TrimRight(prefix, " \n"))
}
