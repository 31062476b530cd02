// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"crypto/sha256"
	"io"
	"net/http"
	"strings"

	"github.com/tidwall/gjson"
)

// rawPromptBytes is how much of a prompt without turns identifies it.
const rawPromptBytes = 4 << 10

// assistantTurns start the model's turn in common chat templates.
var assistantTurns = []string{
	"|>assistant", "<|assistant|>", "<start_of_turn>model", "[/INST]", "<｜Assistant｜>", "\nAssistant:",
	"### Response:",
}

// sessionHeaders carry the session ID of Claude Code, Codex, opencode, pi and other agents.
var sessionHeaders = []string{
	"X-Claude-Code-Session-Id", "Session-Id", "Session_id", "X-Session-Id", "X-Session-Affinity",
}

// subagentHeader tells apart the conversations within one session of Claude Code.
const subagentHeader = "X-Claude-Code-Agent-Id"

// Conversation returns a digest that all turns of a conversation share: that of prompt_cache_key,
// of the client's session ID, or of the input before the model's first response.
func (d *Dialect) Conversation(header http.Header, fields func(name string) gjson.Result) [sha256.Size]byte {
	field := d.Input[len(d.Input)-1]
	key := fields("prompt_cache_key").Str
	for _, name := range sessionHeaders {
		if id := header.Get(name); key == "" && id != "" {
			key = id + header.Get(subagentHeader)
		}
	}
	if key != "" {
		return sha256.Sum256([]byte(key))
	}
	input := fields(field)
	asked := false
	hash := sha256.New()
	switch {
	case field == "prompt":
		return sha256.Sum256([]byte(firstTurn(input.String())))
	case !input.IsArray():
		return sha256.Sum256([]byte(input.Str))
	}
	for _, message := range input.ForEach {
		role := message.Get("role").Str
		if asked && role != "user" && role != "system" && role != "developer" {
			break
		}
		asked = asked || role == "user"
		writeContent(hash, message.Get("content"))
	}
	return [sha256.Size]byte(hash.Sum(nil))
}

// writeContent omits what clients change between turns: cache markers, and whether text is a string
// or a block.
func writeContent(w io.Writer, content gjson.Result) {
	for _, block := range content.Array() {
		writeText(w, block.Str)
		for key, value := range block.ForEach {
			if block.IsObject() && key.Str != "type" && key.Str != "cache_control" {
				writeText(w, value.String())
			}
		}
	}
}

// writeText writes in parts, because a hash takes bytes, and a copy of a whole prompt would be
// large.
func writeText(w io.Writer, text string) {
	part := make([]byte, min(len(text), 4<<10))
	for text != "" {
		n := copy(part, text)
		_, _ = w.Write(part[:n]) // a hash never fails
		text = text[n:]
	}
}

func firstTurn(prompt string) string {
	turn := prompt
	for _, marker := range assistantTurns {
		turn, _, _ = strings.Cut(turn, marker)
	}
	if len(turn) < len(prompt) {
		return turn
	}
	return prompt[:min(len(prompt), rawPromptBytes)]
}
