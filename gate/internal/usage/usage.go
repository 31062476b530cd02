// SPDX-License-Identifier: Apache-2.0

// Package usage reads the token counts that model servers report in their responses.
package usage

import (
	"bytes"
	"cmp"
	"io"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/jsonscan"
)

// maxEvent is the size of the largest event that is read. A larger one ends the counting.
const maxEvent = 8 << 20

// Counts are the tokens of one response. Input includes cached tokens.
type Counts struct{ Input, Output int64 }

// set keeps the latest counts. Zero means that the event has none.
func (c *Counts) set(input, output int64) {
	c.Input, c.Output = cmp.Or(max(input, 0), c.Input), cmp.Or(max(output, 0), c.Output)
}

func sum(object gjson.Result, names ...string) (total int64) {
	for _, name := range names {
		total += object.Get(name).Int()
	}
	return total
}

func inputOf(usage gjson.Result) int64 {
	return cmp.Or(sum(usage, "prompt_tokens"), sum(usage, "input_tokens", "cache_read_input_tokens", "cache_creation_input_tokens"))
}

// read takes a top-level field of a document or an event.
func (c *Counts) read(name string, value gjson.Result) {
	switch name {
	case "usage", "meta_info": // the latter is from SGLang's /generate
		input, output := inputOf(value), cmp.Or(sum(value, "completion_tokens"), sum(value, "output_tokens"))
		if input+output == 0 { // reranking
			input = sum(value, "total_tokens")
		}
		c.set(input, output)
	case "response":
		if value.IsObject() { // in Ollama's API it is the text
			c.read("usage", value.Get("usage"))
		}
	case "message": // message_start, whose output count is a placeholder
		c.set(inputOf(value.Get("usage")), 0)
	case "timings": // llama.cpp sends them unasked, after any other counts
		c.set(cmp.Or(c.Input, sum(value, "cache_n", "prompt_n")), max(c.Output, sum(value, "predicted_n")))
	case "prompt_eval_count", "tokens_evaluated":
		c.set(value.Int(), 0)
	case "eval_count", "tokens_predicted":
		c.set(0, value.Int())
	}
}

// Document returns a reader that passes a JSON document on, and fills c. It does not buffer.
func (c *Counts) Document(body io.ReadCloser) io.ReadCloser {
	d := &document{ReadCloser: body}
	d.scanner.OnField = func(f jsonscan.Field) error {
		c.read(jsonscan.View(f.Name).Str, jsonscan.View(f.Value))
		return nil
	}
	return d
}

type document struct {
	io.ReadCloser
	scanner jsonscan.Scanner
	tooDeep bool
}

func (d *document) Read(p []byte) (int, error) {
	n, err := d.ReadCloser.Read(p)
	d.tooDeep = d.tooDeep || d.scanner.Scan(p[:n]) != nil
	return n, err
}

// Stream returns a reader that passes a stream on, and fills c. With hide, it drops the OpenAI
// usage chunk, whose empty choices would break a client that did not ask for it.
func (c *Counts) Stream(body io.ReadCloser, framing dialect.Framing, hide bool) io.ReadCloser {
	return &stream{ReadCloser: body, counts: c, framing: framing, hide: hide}
}

type stream struct {
	io.ReadCloser
	counts  *Counts
	framing dialect.Framing
	// stopped is set after an event that exceeds maxEvent.
	hide, stopped bool
	// partial is the start of an event. With hide, ready has the events for the client, and err follows them.
	partial []byte
	ready   bytes.Buffer
	err     error
}

func (s *stream) Read(p []byte) (int, error) {
	for s.ready.Len() == 0 && s.err == nil {
		n, err := s.ReadCloser.Read(p)
		if s.stopped {
			return n, err
		}
		if s.scan(p[:n], err != nil); !s.hide {
			return n, err
		}
		s.err = err
	}
	if s.ready.Len() == 0 {
		return 0, s.err
	}
	return s.ready.Read(p)
}

func (s *stream) scan(p []byte, last bool) {
	if len(s.partial) > 0 {
		if s.partial = append(s.partial, p...); !last && len(s.partial) <= maxEvent && bytes.IndexByte(p, '\n') < 0 && bytes.IndexByte(p, '\r') < 0 {
			return // a long event is searched only when it may have ended
		}
		p = s.partial
	}
	for n := s.framing.EventEnd(p); n > 0; n = s.framing.EventEnd(p) {
		if onlyUsage := s.readEvent(p[:n]); s.hide && !onlyUsage {
			s.ready.Write(p[:n])
		}
		p = p[n:]
	}
	if s.stopped = len(p) > maxEvent; s.hide && (last || s.stopped) {
		s.ready.Write(p)
	}
	s.partial = append(s.partial[:0], p...)
}

// readEvent reports whether the event is a usage chunk.
func (s *stream) readEvent(event []byte) bool {
	if !bytes.Contains(event, []byte(`_tokens"`)) && !bytes.Contains(event, []byte(`_count"`)) && !bytes.Contains(event, []byte(`_n"`)) {
		return false // most events are not worth parsing
	}
	start, end := s.framing.Data(event)
	data := jsonscan.View(event[start:end])
	for name, value := range data.ForEach {
		s.counts.read(name.Str, value)
	}
	return s.hide && data.Get("usage").IsObject() && data.Get("choices").IsArray() && !data.Get("choices.0").Exists()
}
