// SPDX-License-Identifier: Apache-2.0

package diagnostics

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// omitted stands for the end of a message.
const omitted = " [...]"

var (
	// clauseEnd matches where a message may begin to quote a model server, a hook or a URL.
	clauseEnd = regexp.MustCompile(`: | \(|["\n?]|://`)
	// leadIn matches a clause that more of hastate's own words follow.
	leadIn = regexp.MustCompile(`^(?:group \S+|stalled|lease expired|promotion failed|` +
		`(?:stopping|restarting) the model server)$`)
	// causeCode matches what is kept of a quotation: an HTTP status, or the type of an exception.
	causeCode = regexp.MustCompile(`^(?:: ([1-5]\d\d) | \(([A-Za-z_.]+(?:Error|Exception)): )`)
	// bareURL matches a URL that has only a host and a port, such as a gate's.
	bareURL  = regexp.MustCompile(`^https?://[\w.:\[\]-]+$`)
	jsonText = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
)

// redact cuts a message after its first clause. A model server's error may repeat a prompt or a
// key, which no pattern would recognize. A message may begin with one of nodeIDs.
func redact(message string, nodeIDs []string) string {
	end := clauseEnd.FindStringIndex(message)
	if end == nil || bareURL.MatchString(message) {
		return message
	}
	clause := message[:end[0]]
	rest := message[end[0]:]

	next, continues := strings.CutPrefix(rest, ": ")
	if continues && (leadIn.MatchString(clause) || slices.Contains(nodeIDs, clause)) {
		return clause + ": " + redact(next, nodeIDs)
	}
	if code := causeCode.FindStringSubmatch(rest); code != nil {
		clause += ": " + code[1] + code[2]
	}
	return clause + omitted
}

// redactJSON redacts every string of a document, so that a new field is covered too, and indents it.
func redactJSON(document []byte, nodeIDs []string) ([]byte, error) {
	document = jsonText.ReplaceAllFunc(document, func(quoted []byte) []byte {
		var text string
		_ = json.Unmarshal(quoted, &text)                  // an invalid string becomes empty
		redacted, _ := json.Marshal(redact(text, nodeIDs)) // strings always marshal
		return redacted
	})
	var indented bytes.Buffer
	err := json.Indent(&indented, append(document, '\n'), "", "  ")
	return indented.Bytes(), err
}
