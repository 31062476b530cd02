// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"bytes"
	"cmp"
	"io"
	"slices"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// This file reads the token counts that model servers report in their responses.

// UsageCounts are the tokens of one response. Input includes cached tokens.
type UsageCounts struct{ Input, Output int64 }

// set keeps the latest counts. Zero means that the event has none.
func (c *UsageCounts) set(input, output int64) {
	c.Input = cmp.Or(max(input, 0), c.Input)
	c.Output = cmp.Or(max(output, 0), c.Output)
}

func sum(object gjson.Result, names ...string) (total int64) {
	for _, name := range names {
		total += object.Get(name).Int()
	}
	return total
}

func inputOf(usage gjson.Result) int64 {
	return cmp.Or(sum(usage, "prompt_tokens"),
		sum(usage, "input_tokens", "cache_read_input_tokens", "cache_creation_input_tokens"))
}

// read takes a top-level field of a document or an event.
func (c *UsageCounts) read(name string, value gjson.Result) {
	switch name {
	case "usage", "meta_info": // the latter is from SGLang's /generate
		input := inputOf(value)
		output := cmp.Or(sum(value, "completion_tokens"), sum(value, "output_tokens"))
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
func (c *UsageCounts) Document(body io.ReadCloser) io.ReadCloser {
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

// Event fills c from the data of a stream's event, and reports whether that is OpenAI's usage
// chunk.
func (c *UsageCounts) Event(data []byte) bool {
	if !bytes.Contains(data, []byte(`_tokens"`)) &&
		!bytes.Contains(data, []byte(`_count"`)) &&
		!bytes.Contains(data, []byte(`_n"`)) {
		return false // most events are not worth parsing
	}
	event := jsonscan.View(data)
	for name, value := range event.ForEach {
		c.read(name.Str, value)
	}
	return event.Get("usage").IsObject() && event.Get("choices").IsArray() && !event.Get("choices.0").Exists()
}

const fingerprint = "system_fingerprint"

// AwaitsFingerprint reports whether data is a chunk with a finish_reason and no system_fingerprint.
func AwaitsFingerprint(data []byte) bool {
	return bytes.Contains(data, []byte(`"finish_reason":"`)) && !bytes.Contains(data, []byte(`"`+fingerprint+`"`))
}

// CopyFingerprint adds the system_fingerprint of a usage chunk to an event that AwaitsFingerprint.
// event may be nil.
func CopyFingerprint(event, chunk []byte) []byte {
	value := jsonscan.View(chunk).Get(fingerprint)
	end := bytes.LastIndexByte(event, '}')
	if value.Str == "" || end < 0 {
		return event
	}
	return slices.Concat(event[:end], []byte(`,"`+fingerprint+`":`+value.Raw), event[end:])
}
