// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"slices"
	"strings"

	"github.com/tidwall/gjson"
)

// emitter writes the events that a server would send in the client's API. The Writer then fits them
// to what the client has, like those of any later server.
type emitter interface {
	// delta adds to the reasoning, the text, or the arguments of the latest call.
	delta(track, text string) string
	call(id, name string) string
	// end takes a chat response's finish_reason, the stop sequence if one matched, and its usage.
	end(reason, stop string, usage gjson.Result) string
}

// arguments is the track of a tool call, for an emitter.
const arguments = "arguments"

// Converter turns the stream of a Continuation's detour into events of the client's API.
type Converter struct {
	// Via decodes the stream.
	Via *Dialect
	// Reasoning is that of the Continuation.
	Reasoning string
	out       emitter
	stops     reasoningStops

	// afterCall is set from a tool call to the next text. White space between calls is no text.
	afterCall bool

	reason string
	stop   string
	usage  gjson.Result
}

// NewConverter returns the Converter for a Continuation of w's response, or nil if it needs none.
func NewConverter(c Continuation, w Writer) *Converter {
	if c.Via == nil {
		return nil
	}
	return &Converter{Via: c.Via, Reasoning: c.Reasoning, out: w.emitter(), stops: c.stops}
}

// EndsResponse reports whether the end of the detour is that of the response. Otherwise the text
// needs another request.
func (c *Converter) EndsResponse() bool {
	return c.Reasoning == "" || slices.Contains(c.stops.client, c.stop)
}

// Convert returns the framed events for one event of the detour.
func (c *Converter) Convert(e *Event, data string) string {
	var events strings.Builder
	for _, d := range e.Deltas {
		switch {
		case c.Reasoning == Reasoning || d.Track == Reasoning:
			events.WriteString(c.out.delta(Reasoning, d.Text))
		case d.Track == Text:
			c.afterCall = c.afterCall && strings.TrimSpace(d.Text) == ""
			if !c.afterCall {
				events.WriteString(c.out.delta(Text, d.Text))
			}
		case d.IsCallName():
			c.afterCall = true
			events.WriteString(c.out.call(d.CallID(data), d.Text))
		case d.IsArguments():
			events.WriteString(c.out.delta(arguments, d.Text))
		}
	}
	if e.Finish {
		choice := gjson.Get(data, "choices.0")
		c.reason = choice.Get("finish_reason").Str
		c.stop = c.stops.matched(choice)
		if slices.Contains(c.stops.shown, c.stop) {
			events.WriteString(c.out.delta(c.Reasoning, c.stop))
		}
	}
	if e.Tokens > 0 {
		c.usage = gjson.Get(data, "usage")
	}
	if e.Done && c.reason != "" && c.EndsResponse() {
		events.WriteString(c.out.end(c.reason, c.stop, c.usage))
	}
	return events.String()
}

type chunkEmitter struct {
	first     string
	owesUsage bool
	// index is that of the latest call.
	index int64
}

func (w *chunkWriter) emitter() emitter {
	return &chunkEmitter{first: w.first, owesUsage: w.owesUsage, index: w.latestCall().Int()}
}

func (c *chunkEmitter) delta(track, text string) string {
	if track == arguments {
		return dataEvent(chunkLike(c.first, callDelta(c.index, object{"function": object{arguments: text}})))
	}
	return dataEvent(chunkLike(c.first,
		`"delta":`+encode(object{map[string]string{Reasoning: "reasoning", Text: "content"}[track]: text})))
}

func (c *chunkEmitter) call(id, name string) string {
	c.index++
	call := object{"id": id, "type": "function", "function": object{"name": name, arguments: ""}}
	return dataEvent(chunkLike(c.first, callDelta(c.index, call)))
}

// callDelta returns the member of a choice with a part of a tool call.
func callDelta(index int64, call object) string {
	call["index"] = index
	return `"delta":` + encode(object{"tool_calls": []object{call}})
}

func (c *chunkEmitter) end(reason, stop string, usage gjson.Result) string {
	finish := `"delta":{}`
	if stop != "" {
		finish += `,"stop_reason":` + encode(stop)
	}
	chunk := chunkLike(c.first, finish)
	events := dataEvent(replace(chunk, "choices.0.finish_reason", encode(reason)))
	if c.owesUsage && usage.Exists() {
		events += dataEvent(set(replace(chunk, "choices", "[]"), "usage", usage.Raw))
	}
	return events + dataEvent("[DONE]")
}

type messagesEmitter struct {
	// track is that of the open block, or empty.
	track string
	index int
}

func (w *messagesWriter) emitter() emitter {
	if w.hasCall {
		return &messagesEmitter{track: arguments, index: len(w.blocks) - 1}
	}
	return new(messagesEmitter)
}

func (m *messagesEmitter) start(track string, block object) string {
	events := m.stop()
	m.track = track
	return events + typedEvent("content_block_start", object{"index": m.index, "content_block": block})
}

func (m *messagesEmitter) stop() string {
	if m.track == "" {
		return ""
	}
	m.track = ""
	m.index++
	return typedEvent("content_block_stop", object{"index": m.index - 1})
}

func (m *messagesEmitter) delta(track, text string) (events string) {
	delta := object{"type": "input_json_delta", "partial_json": text}
	if kind := map[string]string{Reasoning: "thinking", Text: "text"}[track]; kind != "" {
		delta = (object{"type": kind + "_delta", kind: text})
		if m.track != track {
			events = m.start(track, object{"type": kind, kind: ""})
		}
	}
	return events + typedEvent("content_block_delta", object{"index": m.index, "delta": delta})
}

func (m *messagesEmitter) call(id, name string) string {
	return m.start(arguments, object{"type": "tool_use", "id": id, "name": name, "input": object{}})
}

func (m *messagesEmitter) end(reason, stop string, usage gjson.Result) string {
	delta := object{"stop_reason": "end_turn", "stop_sequence": nil}
	switch {
	case reason == "length":
		delta["stop_reason"] = "max_tokens"
	case reason == "tool_calls":
		delta["stop_reason"] = "tool_use"
	case stop != "":
		delta["stop_reason"] = "stop_sequence"
		delta["stop_sequence"] = stop
	}
	// message_start had the input tokens.
	counts := object{"output_tokens": usage.Get("completion_tokens").Int()}
	return m.stop() + typedEvent("message_delta", object{"delta": delta, "usage": counts}) +
		typedEvent("message_stop", object{})
}

type responsesEmitter struct {
	response      string
	reasoningType string
	// numbered is set if the client's events have sequence numbers.
	numbered bool
	// item is the open item, or nil. Its text is the arguments of a call.
	item *outputItem
}

func (w *responsesWriter) emitter() emitter {
	e := &responsesEmitter{response: cmp.Or(w.response, "{}"), reasoningType: "response.reasoning_text.delta"}
	for _, item := range w.items {
		if item.kind == "reasoning" {
			e.reasoningType = cmp.Or(item.deltaType, e.reasoningType)
		}
	}
	e.numbered = gjson.Get(w.last, "sequence_number").Exists()
	if w.hasCall {
		call := *w.items[len(w.items)-1]
		call.text = slices.Clone(call.text)
		call.deltaType = argumentsDelta
		e.item = &call
	}
	return e
}

// event leaves the numbering to the Writer.
func (r *responsesEmitter) event(kind string, fields object) string {
	if r.numbered {
		fields["sequence_number"] = 0
	}
	return typedEvent(kind, fields)
}

func (r *responsesEmitter) start(prefix, deltaType string, item object) string {
	events := r.stop("completed")
	id := prefix + strings.ToLower(rand.Text())
	item["id"] = id
	item["status"] = "in_progress"
	kind, _ := item["type"].(string)
	r.item = &outputItem{kind: kind, id: id, raw: encode(item), deltaType: deltaType}
	events += r.event("response.output_item.added", object{"output_index": 0, "item": item})
	if kind == "message" {
		events += r.event("response.content_part.added", object{
			"item_id":       id,
			"output_index":  0,
			"content_index": 0,
			"part":          r.item.part(),
		})
	}
	return events
}

func (r *responsesEmitter) stop(status string) string {
	item := r.item
	r.item = nil
	if item == nil {
		return ""
	}
	return item.finish(status, r.event)
}

func (r *responsesEmitter) delta(track, text string) (events string) {
	open := ""
	if r.item != nil {
		open = r.item.kind
	}
	switch {
	case track == Reasoning && open != "reasoning":
		events = r.start("rs_", r.reasoningType, object{
			"type":    "reasoning",
			"summary": []object{},
			"content": []object{},
		})
	case track == arguments && open != functionCall:
		return ""
	case track == Text && open != "message":
		events = r.start("msg_", "response.output_text.delta", object{
			"type":    "message",
			"role":    "assistant",
			"content": []object{},
		})
	}
	r.item.text = append(r.item.text, text...)
	fields := object{"item_id": r.item.id, "output_index": 0, "delta": text}
	if track != arguments {
		fields[r.item.indexName()] = 0
	}
	if track == Text {
		fields["logprobs"] = []object{}
	}
	return events + r.event(r.item.deltaType, fields)
}

func (r *responsesEmitter) call(id, name string) string {
	return r.start("fc_", argumentsDelta, object{
		"type":    functionCall,
		"call_id": id,
		"name":    name,
		arguments: "",
	})
}

func (r *responsesEmitter) end(reason, _ string, usage gjson.Result) string {
	status, response := endedResponse(
		set(r.response, "output", "[]"),
		reason != "length",
		int(usage.Get("prompt_tokens").Int()),
		int(usage.Get("completion_tokens").Int()),
	)
	return r.stop(status) + r.event("response."+status, object{"response": json.RawMessage(response)})
}
