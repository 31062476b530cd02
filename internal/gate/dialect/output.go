// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"bytes"
	"net/http"
	"slices"
	"strings"
)

// ofPath returns the API that generates text at a path, or nil.
func ofPath(path string) *Dialect {
	i := slices.IndexFunc(dialects, func(d *Dialect) bool { return strings.HasSuffix(path, d.suffix) })
	if i < 0 {
		return nil
	}
	return dialects[i]
}

// OfStream returns the API of a response that is a stream of generated output, or nil. It goes by
// the request that the server got, because a continuation may use another API than its client.
func OfStream(res *http.Response) *Dialect {
	if d := ofPath(res.Request.URL.Path); d != nil && d.Frames(res) {
		return d
	}
	return nil
}

var (
	// openingEvents are the lines that name the events with which a server may open a stream before
	// its engine has seen the request.
	openingEvents = [][]byte{
		[]byte("event: response.created"),
		[]byte("event: response.queued"),
		[]byte("event: response.in_progress"),
		[]byte("event: message_start"),
	}
	// enginelessPrefixes begin the keep-alives and errors that a server sends even while its engine
	// hangs.
	enginelessPrefixes = [][]byte{
		[]byte(":"),
		[]byte("event: ping"),
		[]byte("event: error"),
		[]byte(`data: {"error`),
		[]byte("data: [DONE]"),
		[]byte(`{"error`),
	}
	// ollamaLoaded is near the end of Ollama's response to a request without a prompt, which
	// clients send to keep the model in memory.
	ollamaLoaded = []byte(`"done_reason":"load"`)
)

// OutputScanner tells the model's output from the rest of a successful response, which a server can
// send while its engine hangs. It keeps no part of the response.
type OutputScanner struct {
	// Stream is the result of OfStream.
	Stream *Dialect

	// inOpening is set while the lines are those of one of the openingEvents. Such an event may
	// repeat the request, and so take several parts.
	inOpening bool
}

// Scan reports whether the next part of the response has output.
func (s *OutputScanner) Scan(part []byte) bool {
	const tailBytes = 64
	tail := part[max(len(part)-tailBytes, 0):]
	if len(part) == 0 || bytes.Contains(tail, ollamaLoaded) {
		return false
	}
	if s.Stream == nil {
		return !hasAnyPrefix(part, enginelessPrefixes)
	}

	for line := range bytes.Lines(part) {
		if bytes.HasPrefix(line, []byte("event:")) {
			s.inOpening = hasAnyPrefix(line, openingEvents)
		} else if !s.inOpening && s.hasOutput(line) {
			return true
		}
	}
	return false
}

// hasOutput reports whether a line of a stream has output. A part of a line counts as output,
// because it cannot be decoded.
func (s *OutputScanner) hasOutput(line []byte) bool {
	data := bytes.TrimSpace(bytes.TrimPrefix(line, []byte("data:")))
	isComment := bytes.HasPrefix(line, []byte(":"))
	if len(data) == 0 || isComment {
		return false
	}
	event := s.Stream.Decode(string(data))
	return len(event.Deltas) > 0 || event.Tool || event.Finish || event.Opaque != nil
}

func hasAnyPrefix(text []byte, prefixes [][]byte) bool {
	return slices.ContainsFunc(prefixes, func(prefix []byte) bool { return bytes.HasPrefix(text, prefix) })
}
