// SPDX-License-Identifier: Apache-2.0

package simulation

import "slices"

// bytesPerToken converts the size of a prompt.
const bytesPerToken = 4

// prefix is the beginning of a prompt that other requests may have too. The zero value is none.
type prefix struct {
	conversation int
	// document is the job that has a long prompt, plus one.
	document int
	tokens   int
}

func prefixOf(id int, j job) prefix {
	switch {
	case j.conversation > 0:
		return prefix{conversation: j.conversation, tokens: historyBytes / bytesPerToken}
	case j.longPrompt:
		return prefix{document: id + 1, tokens: longPromptBytes / bytesPerToken}
	}
	return prefix{}
}

// useCache reports whether a request that gets a slot finds its prefix in the cache, and leaves it
// there. vLLM's cache is large enough for all. Each slot of a chat server has only its last prompt, and
// a request that finds its own in none takes the first free one, as in Ollama. It needs mu.
func (e *engine) useCache(q *sequence) (hit bool) {
	if e.run.engine.kind != chatServer {
		hit = e.cached[q.prefix]
		e.cached[q.prefix] = true
		return hit && q.prefix != prefix{}
	}

	var free []int
	for slot := range e.slotPrompts {
		if !slices.ContainsFunc(e.running, func(other *sequence) bool { return other.slot == slot }) {
			free = append(free, slot)
		}
	}
	match := slices.IndexFunc(free, func(slot int) bool { return e.slotPrompts[slot] == q.prefix })
	hit = match >= 0 && q.prefix != prefix{}
	q.slot = free[0]
	if hit {
		q.slot = free[match]
	}
	e.slotPrompts[q.slot] = q.prefix
	return hit
}
