// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"crypto/sha256"
	"encoding/hex"
	"hash/fnv"
	"strings"
)

// vocabulary are the tokens. Some need escaping in JSON, or several bytes in UTF-8,
// so that a proxy that mangles a stream is noticed.
var vocabulary = strings.Split(
	" the| a| river| stone| light| and| of| to| over| under| small| quiet| engine| answers| waits| while| snow| "+
		"falls| on| every| roof| in| town|,|.| “so”| \"then\"| café| naïve| 東京| \\o/|\n",
	"|",
)

// longest is the end of an answer that has none of its own.
const longest = 512

// Digest is what the servers that show a digest show for a model.
func Digest(model string) string {
	sum := sha256.Sum256([]byte("fakeengine/" + model))
	return hex.EncodeToString(sum[:])
}

// sampling says how the next token is chosen.
type sampling struct {
	// greedy: by the text before it alone, as at temperature 0. Whoever has that text
	// can go on with it.
	greedy bool
	// seed counts if it is not greedy. As in the real servers the generator starts with
	// the request: a request that goes on with half an answer gets another second half.
	seed uint64
	// limit is the number of tokens; 0: until the text ends by itself.
	limit int
}

// Text is what a model says at temperature 0 after a text, in at most limit tokens; 0: until
// it ends by itself. For a chat the text is what Chat makes of the messages.
func Text(model, before string, limit int) string {
	return strings.Join(say(model, before, sampling{greedy: true, limit: limit}), "")
}

// say makes the tokens of an answer.
func say(model, before string, s sampling) []string {
	state := fnv.New64a()
	_, _ = state.Write([]byte(model + "\x00" + before)) // a hash takes everything
	var out []string
	for i := 0; s.limit == 0 || i < s.limit; i++ {
		x := mix(state.Sum64())
		if !s.greedy {
			x = mix(x ^ mix(s.seed+uint64(i)))
		}
		if s.limit == 0 && (i == longest || i > 0 && (x>>32)%32 == 0) {
			break
		}
		token := vocabulary[x%uint64(len(vocabulary))]
		_, _ = state.Write([]byte(token))
		out = append(out, token)
	}
	return out
}

// mix spreads the bits of a number (the finaliser of splitmix64).
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// tokens is the length of a text as the engine counts it.
func tokens(text string) int { return 1 + len(text)/4 }

// Message is one of a chat.
type Message struct {
	Role    string  `json:"role"`
	Content content `json:"content"`
}

// Chat is the text that a model gets for a chat. If goOn is set and the last message is the
// assistant's, that message is not over, and the answer goes on with it.
func Chat(messages []Message, goOn bool) string {
	var b strings.Builder
	for i, m := range messages {
		b.WriteString("<|" + m.Role + "|>" + string(m.Content))
		if goOn && i == len(messages)-1 && m.Role == "assistant" {
			return b.String()
		}
		b.WriteString("<|end|>")
	}
	b.WriteString("<|assistant|>")
	return b.String()
}
