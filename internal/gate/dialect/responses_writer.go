// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"
)

// responsesWriter maps the output items of later servers to those that the client has, renumbers
// their events, and puts the whole text into the events that repeat it.
type responsesWriter struct {
	// delta is the data of the client's latest delta event, until its item is done.
	delta string
	// response is the object in response.created.
	response string
	// last is the data of the latest event.
	last     string
	items    []*outputItem
	switched bool
	tokens   int
	// hasCall is set from the first tool call on. No later item continues an earlier one.
	hasCall bool
	// renumbers is set from the first Switch or KeepAlive on. sequence is then the latest number.
	renumbers bool
	sequence  int64
}

type outputItem struct {
	kind  string
	id    string
	index int
	// raw is the item as the client last saw it.
	raw string
	// deltaType is the type of its delta events.
	deltaType string
	open      bool
	// inherited is set if an earlier server began the item. Only then is text kept.
	inherited bool
	text      []byte
	// source is the item's ID at the current server, or "" if that has not mentioned it.
	source string
}

// functionCall is the kind of a tool call's item, and argumentsDelta the type of its delta events.
const functionCall, argumentsDelta = "function_call", "response.function_call_arguments.delta"

var responsesUsage = usagePaths{
	"response.usage.input_tokens",
	"response.usage.output_tokens",
	"response.usage.input_tokens_details.cached_tokens",
}

func (w *responsesWriter) Switch(p Prefix) {
	w.renumber()
	w.switched = true
	w.tokens = p.Tokens
	calls := p.Calls
	for _, item := range w.items {
		item.inherited = true
		item.source = ""
		item.text = item.textIn(p)
		if item.kind == functionCall && len(calls) > 0 {
			item.text = []byte(calls[0].Arguments)
			calls = calls[1:]
		}
	}
	if last := len(w.items) - 1; len(p.Calls) > 0 && last >= 0 {
		w.items[last].source = w.items[last].id // the emitter continues the call under this ID
	}
}

func (item *outputItem) textIn(p Prefix) []byte {
	if item.kind == "reasoning" {
		return []byte(p.Reasoning)
	}
	return []byte(p.Text)
}

func (w *responsesWriter) renumber() {
	if !w.renumbers {
		w.renumbers = true
		w.sequence = gjson.Get(w.last, "sequence_number").Int()
	}
}

// KeepAlive returns response.in_progress. It has the output so far, because the JavaScript SDK
// replaces its own record with it. If the text of the open item is unknown, an empty delta serves.
func (w *responsesWriter) KeepAlive(p Prefix, opening string) string {
	if w.response == "" {
		if gjson.Get(opening, "type").Str != "response.created" {
			return ""
		}
		w.response = gjson.Get(opening, "response").Raw
		w.last = opening
		w.renumber()
		return "event: response.created\n" + dataEvent(opening)
	}
	w.renumber()
	if p.Partial && w.delta != "" {
		w.sequence++
		data := replace(
			replace(replace(w.delta, "delta", `""`), "logprobs", "[]"),
			"sequence_number",
			strconv.FormatInt(w.sequence, 10),
		)
		return "event: " + gjson.Get(data, "type").Str + "\n" + dataEvent(data)
	}
	output := "[]"
	for _, item := range w.items {
		current := *item
		current.text = item.textIn(p)
		if item.open && (!p.Partial || strings.HasSuffix(gjson.Get(w.last, "type").Str, "_part.added")) {
			current.raw = current.withText()
		}
		output = push(output, current.raw)
	}
	return w.event("response.in_progress", object{"response": json.RawMessage(set(w.response, "output", output))})
}

func (w *responsesWriter) Write(e *Event, data string) (before, after string) {
	w.last = data
	switch {
	case e.Type == "response.created" || e.Type == "response.in_progress":
		if w.renumbers {
			return "", ""
		}
		w.response = gjson.Get(data, "response").Raw
	case e.Done && w.switched:
		before = w.finishInherited(true)
		data = w.final(data)
	case e.Done && w.renumbers: // a retry may have followed response.created
		data = w.sameResponse(data)
	case e.Type == "response.output_item.added":
		before, data = w.add(e, data)
	case e.Type == "response.function_call_arguments.done" && w.switched:
		// llama.cpp leaves all items open until the end. Some agents order them by their ends.
		before = w.finishInherited(false)
		data = w.inItem(e, data)
	case w.switched || !e.Filler || len(w.items) == 0 || w.items[len(w.items)-1].deltaType == "":
		data = w.inItem(e, data)
	}
	if w.renumbers && data != "" {
		w.sequence++
		data = replace(data, "sequence_number", strconv.FormatInt(w.sequence, 10))
	}
	if strings.HasSuffix(e.Type, ".delta") {
		w.delta = data
	} else if before != "" || e.Type == "response.output_item.done" {
		w.delta = ""
	}
	return before, data
}

// find returns the item that an event belongs to, or nil. An unknown ID claims the inherited item
// of its kind, because llama.cpp ends prefilled items that it never added.
func (w *responsesWriter) find(e *Event, data string) *outputItem {
	source := itemID(data)
	kind := gjson.Get(data, "item.type").Str
	if strings.HasPrefix(e.Type, "response.output_text.") {
		kind = "message"
	}
	i := slices.IndexFunc(w.items, func(item *outputItem) bool { return item.source == source })
	if i < 0 && (!w.hasCall || e.Type != "response.output_item.added") {
		i = slices.IndexFunc(w.items, func(item *outputItem) bool {
			return item.inherited && item.source == "" && item.kind == kind
		})
	}
	if i < 0 || source == "" {
		return nil
	}
	w.items[i].source = source
	return w.items[i]
}

func itemID(data string) string {
	return cmp.Or(gjson.Get(data, "item_id").Str, gjson.Get(data, "item.id").Str, gjson.Get(data, "item.call_id").Str)
}

func (w *responsesWriter) add(e *Event, data string) (before, after string) {
	w.hasCall = w.hasCall || e.Tool
	if item := w.find(e, data); item != nil && item.inherited {
		return "", ""
	}
	raw := gjson.Get(data, "item")
	id := itemID(data)
	item := &outputItem{kind: raw.Get("type").Str, id: id, source: id, index: len(w.items), raw: raw.Raw, open: true}
	if !w.hasCall && slices.ContainsFunc(w.items, func(other *outputItem) bool { return other.kind == item.kind }) {
		e.Opaque = cmp.Or(e.Opaque, severalParts)
	}
	w.items = append(w.items, item)
	if !w.switched {
		return "", data
	}
	return w.finishInherited(false), replace(data, "output_index", strconv.Itoa(item.index))
}

func (w *responsesWriter) inItem(e *Event, data string) string {
	item := w.find(e, data)
	if item == nil {
		if len(e.Deltas) > 0 {
			e.Opaque = unknownEvent
		}
		return data
	}
	if item.inherited {
		if !item.open || strings.HasSuffix(e.Type, "_part.added") {
			return ""
		}
		data = item.adopt(e, data)
	}
	if len(e.Deltas) > 0 {
		item.deltaType = e.Type
	} else if e.Type == "response.output_item.done" {
		item.open = false
		item.raw = gjson.Get(data, "item").Raw
	}
	if w.switched {
		data = replace(data, "output_index", strconv.Itoa(item.index))
	}
	return data
}

// adopt gives a later server's event the ID and the whole text of an inherited item.
func (item *outputItem) adopt(e *Event, data string) string {
	for _, d := range e.Deltas {
		item.text = append(item.text, d.Text...)
	}
	data = replace(replace(data, "item_id", encode(item.id)), "item.id", encode(item.id))
	if strings.HasSuffix(e.Type, ".done") {
		text := encode(string(item.text))
		for _, path := range []string{"text", "part.text", "item.content.0.text", "item.summary.0.text"} {
			data = replace(data, path, text)
		}
	}
	return data
}

// finishInherited ends the open inherited items: all, or those the current server has not
// mentioned.
func (w *responsesWriter) finishInherited(all bool) string {
	var events strings.Builder
	for _, item := range w.items {
		if item.inherited && item.open && (all || item.source == "") {
			events.WriteString(item.finish("completed", w.event))
		}
	}
	return events.String()
}

// indexName is the field with which the item's events name its part.
func (item *outputItem) indexName() string {
	if strings.Contains(item.deltaType, "summary") {
		return "summary_index"
	}
	return "content_index"
}

// part returns the only part of a message or of reasoning.
func (item *outputItem) part() object {
	switch text := string(item.text); {
	case item.kind == "message":
		return object{"type": "output_text", "text": text, "annotations": []object{}}
	case item.indexName() == "summary_index":
		return object{"type": "summary_text", "text": text}
	default:
		return object{"type": "reasoning_text", "text": text}
	}
}

// withText returns the item with its part.
func (item *outputItem) withText() string {
	return set(item.raw, strings.TrimSuffix(item.indexName(), "_index"), encode([]object{item.part()}))
}

// finishCall is finish for a tool call.
func (item *outputItem) finishCall(status string, event func(kind string, fields object) string) string {
	item.open = false
	item.raw = replace(set(item.raw, arguments, encode(string(item.text))), "status", encode(status))
	events := event("response.function_call_arguments.done", object{
		"item_id":      item.id,
		"output_index": item.index,
		"name":         gjson.Get(item.raw, "name").Str,
		arguments:      string(item.text),
	})
	return events +
		event("response.output_item.done", object{"output_index": item.index, "item": json.RawMessage(item.raw)})
}

// finish returns the events that end an item, each framed by event.
func (item *outputItem) finish(status string, event func(kind string, fields object) string) (events string) {
	if item.kind == functionCall {
		return item.finishCall(status, event)
	}
	if kind, ok := strings.CutSuffix(item.deltaType, ".delta"); ok {
		events = event(kind+".done", object{
			"item_id":        item.id,
			"output_index":   item.index,
			item.indexName(): 0,
			"text":           string(item.text),
		})
	}
	if item.kind == "message" {
		events += event("response.content_part.done", object{
			"item_id":        item.id,
			"output_index":   item.index,
			item.indexName(): 0,
			"part":           item.part(),
		})
	}
	item.open = false
	item.raw = replace(item.withText(), "status", encode(status))
	return events +
		event("response.output_item.done", object{"output_index": item.index, "item": json.RawMessage(item.raw)})
}

// event frames a synthesized event. Like llama.cpp's own, it has no number if the stream has none.
func (w *responsesWriter) event(kind string, fields object) string {
	w.sequence++
	if gjson.Get(w.last, "sequence_number").Exists() {
		fields["sequence_number"] = w.sequence
	}
	return typedEvent(kind, fields)
}

// output lists the finished items.
func (w *responsesWriter) output() string {
	list := "[]"
	for _, item := range w.items {
		if !item.open {
			list = push(list, item.raw)
		}
	}
	return list
}

// final makes a later server's last event describe the whole response.
func (w *responsesWriter) final(data string) string {
	output := w.output()
	for _, item := range w.items {
		if last := gjson.Get(data, "response.output.#(id=="+encode(item.id)+")"); item.open && last.Exists() {
			output = push(output, last.Raw) // the server sent no output_item.done for it
		}
	}
	return responsesUsage.correct(replace(w.sameResponse(data), "response.output", output), w.tokens)
}

// sameResponse gives a last event the identity of the response that the client knows.
func (w *responsesWriter) sameResponse(data string) string {
	for _, name := range []string{"id", "created_at", "max_output_tokens"} {
		data = replace(data, "response."+name, gjson.Get(w.response, name).Raw)
	}
	return data
}

func (w *responsesWriter) NeedsInputTokens(bool) bool { return true }

func (w *responsesWriter) Close(p Prefix, finished bool) string {
	w.Switch(p)
	events := ""
	if last := len(w.items) - 1; !finished && len(p.Calls) > 0 && last >= 0 && w.items[last].open {
		events = w.finishInherited(false)
		events += w.items[last].finish("incomplete", w.event)
	}
	events += w.finishInherited(true)
	status, response := endedResponse(
		set(cmp.Or(w.response, "{}"), "output", w.output()),
		finished,
		p.InputTokens,
		p.Tokens,
	)
	return events + w.event("response."+status, object{"response": json.RawMessage(response)})
}

// endedResponse returns the status and the object of a response that has finished or reached its
// limit.
func endedResponse(response string, finished bool, input, output int) (status, ended string) {
	status = "completed"
	if !finished {
		status = "incomplete"
		response = set(response, "incomplete_details", `{"reason":"max_output_tokens"}`)
	}
	return status, set(set(response, "status", encode(status)), "usage", encode(object{
		"input_tokens": input, "output_tokens": output, "total_tokens": input + output,
		"input_tokens_details": object{"cached_tokens": 0}, "output_tokens_details": object{"reasoning_tokens": 0},
	}))
}
