// SPDX-License-Identifier: Apache-2.0

// Package answers reads a model's response as it passes, until that shows whether a broken server could
// have given it. It decides nothing about a server or a request.
package answers

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"unicode"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
)

const (
	// maxBytes is how much of a response is kept to judge it. A longer document or event is not judged.
	maxBytes = 256 << 10
	// vectorBytes is how much of a response is enough to judge its first vector.
	vectorBytes = 32 << 10
	// judgedDeltas is how many pieces of a stream's output are enough to judge it.
	judgedDeltas = 16
)

// Verdict is what a Judge has found. The zero value means that nothing can be said.
type Verdict struct {
	// Answer is nil unless the response has generated text, or a vector without values.
	Answer *evidence.Answer
	// Failed is set if a stream reports an error of its server.
	Failed bool
}

// IsUnusable reports whether the answer is worth asking another server.
func (v Verdict) IsUnusable() bool { return v.Answer != nil && v.Answer.IsUnusable() }

// Judge reads the beginning of a stream or of a list of vectors, or a whole document of text.
type Judge struct {
	// stream is nil for a document.
	stream  *dialect.Dialect
	vectors bool

	// unread is the part of the response that has not been decoded.
	unread []byte
	// text is the output of a stream so far.
	text string
	// deltas counts the pieces of that.
	deltas int
}

// New returns the judge for a response to a request at an endpoint, or nil if there is nothing to judge.
func New(endpoint dialect.Endpoint, res *http.Response) *Judge {
	vectors := endpoint.RunsModel && endpoint.ModelSpecific
	if (!endpoint.Generates && !vectors) || res.StatusCode != http.StatusOK {
		return nil
	}
	stream := dialect.OfStream(res)
	isPlainDocument := exchange.IsJSON(res) && res.Header.Get("Content-Encoding") == ""
	if stream == nil && !isPlainDocument {
		return nil
	}
	return &Judge{stream: stream, vectors: vectors}
}

// ReadsStream reports whether the response is a stream of events.
func (j *Judge) ReadsStream() bool { return j.stream != nil }

// Read takes the next part of the response, which is the last if atEnd is set. It must not be called
// again once it is done.
func (j *Judge) Read(part []byte, atEnd bool) (_ Verdict, done bool) {
	if j.vectors {
		part = part[:min(len(part), vectorBytes-len(j.unread))]
		atEnd = atEnd || len(j.unread)+len(part) == vectorBytes
	}
	if len(j.unread)+len(part) > maxBytes {
		return Verdict{}, true
	}
	j.unread = append(j.unread, part...)

	switch {
	case j.stream != nil:
		verdict, done := j.readEvents()
		return verdict, done || atEnd
	case atEnd:
		return j.readDocument(), true
	}
	return Verdict{}, false
}

// ReadAll reads a response until the judge is done. Nothing can be said of one that breaks off.
func (j *Judge) ReadAll(body io.Reader) Verdict {
	part := make([]byte, 4<<10)
	for {
		n, err := body.Read(part)
		verdict, done := j.Read(part[:n], errors.Is(err, io.EOF))
		if done || err != nil {
			return verdict
		}
	}
}

// HasText reports whether a stream has had any.
func (j *Judge) HasText() bool { return j.text != "" }

// LooksGarbled reports whether a stream's text so far is one repeated mark, as a broken engine writes it.
func (j *Judge) LooksGarbled() bool {
	isMark := func(r rune) bool { return unicode.IsPunct(r) || unicode.IsSymbol(r) }
	return strings.IndexFunc(j.text, isMark) == 0 && !evidence.Answer{Text: j.text}.Varied()
}

// readEvents decodes the complete events, until they show what the answer is.
func (j *Judge) readEvents() (_ Verdict, done bool) {
	for {
		length := j.stream.EventEnd(j.unread)
		if length == 0 {
			return Verdict{}, false
		}
		start, end := j.stream.Data(j.unread[:length])
		data := j.unread[start:end]
		j.unread = j.unread[length:]
		if len(data) == 0 {
			continue
		}

		event := j.stream.Decode(string(data))
		for _, delta := range event.Deltas {
			j.text += delta.Text
			j.deltas++
		}
		switch {
		case event.Tool || event.Opaque != nil:
			return Verdict{Answer: &evidence.Answer{Tool: true}}, true
		case event.Fault && !event.Aborted:
			return Verdict{Failed: true}, true
		case event.Aborted, event.Finish && onlyManagesModel(data):
			return Verdict{}, true
		case event.Finish || j.deltas >= judgedDeltas:
			return Verdict{Answer: &evidence.Answer{Text: j.text, Truncated: event.Truncated}}, true
		}
	}
}

func (j *Judge) readDocument() Verdict {
	document := bytes.TrimSpace(j.unread)
	if len(document) == 0 {
		return Verdict{Answer: &evidence.Answer{IsVoid: j.vectors}}
	}
	if j.vectors {
		if evidence.HasVoidVector(document) {
			return Verdict{Answer: &evidence.Answer{IsVoid: true}}
		}
		return Verdict{}
	}
	if answer, ok := evidence.ReadAnswer(document); ok {
		return Verdict{Answer: &answer}
	}
	return Verdict{}
}

// onlyManagesModel reports whether an event is Ollama's response to a request without a prompt.
func onlyManagesModel(data []byte) bool {
	reason := gjson.GetBytes(data, "done_reason").Str
	return reason == "load" || reason == "unload"
}
