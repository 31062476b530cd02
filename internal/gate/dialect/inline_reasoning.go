// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"strings"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// splitInline divides inline output at the tags that the template renders. That would otherwise put
// an empty pair of tags before the text's own. ok is false if the output has nothing but tags.
func splitInline(p Prefix, s prefill.Support) (_ Prefix, ok bool) {
	// If the prompt ends with the opening tag, the text may repeat it.
	opening := cmp.Or(s.Open, strings.Replace(strings.TrimSpace(s.Close), "/", "", 1)+"\n")
	closing := strings.TrimSpace(s.Close)
	opening = strings.TrimLeft(opening, prefill.Space)
	output, opened := cutTag(strings.TrimLeft(p.Text, prefill.Space), opening)
	if !opened {
		output = p.Text
	}
	p.inline = false
	if closing == "" || s.Open != "" && !opened && !strings.HasPrefix(opening, p.Text) {
		return p, true
	}
	reasoning, text, closed := strings.Cut(output, closing)
	if s.Open != "" && !opened || strings.TrimSpace(reasoning+text) == "" {
		return p, false
	}
	before, after, _ := strings.Cut(s.Close, closing)
	p.Reasoning = reasoning
	p.Text = strings.TrimPrefix(text, after)
	p.Answering = closed
	if closed {
		p.Reasoning = strings.TrimSuffix(reasoning, before)
	}
	return p, true
}

// cutTag is strings.CutPrefix for a prefix whose trailing white space is optional.
func cutTag(text, prefix string) (rest string, found bool) {
	if rest, found = strings.CutPrefix(text, prefix); found {
		return rest, true
	}
	return strings.CutPrefix(text, strings.TrimRight(prefix, " \n"))
}
