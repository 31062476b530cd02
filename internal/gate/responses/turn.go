// SPDX-License-Identifier: Apache-2.0

package responses

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"unicode"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// outputRoom is what a request must leave free of a size limit, for its response and for deletions.
const outputRoom = 1 << 20

// recordOverhead is about the size of a record without its input and response.
const recordOverhead = 128

// object keeps the order of keys within its values, on which chat templates depend.
type object map[string]json.RawMessage

func encode(v any) json.RawMessage {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(v) // raw values come from validated JSON
	return bytes.TrimSpace(out.Bytes())
}

// join encodes the object with one copy of its values, which may have megabytes. encode makes two.
func (o object) join() json.RawMessage {
	parts := [][]byte{[]byte("{")}
	for i, name := range slices.Sorted(maps.Keys(o)) {
		if i > 0 {
			parts = append(parts, []byte(","))
		}
		parts = append(parts, encode(name), []byte(":"), o[name])
	}
	return bytes.Join(append(parts, []byte("}")), nil)
}

// request has the fields of a request that concern the store.
type request struct {
	Previous     string `json:"previous_response_id"`
	Store        bool   `json:"store"`
	User         string `json:"user"`
	Safety       string `json:"safety_identifier"`
	Background   bool   `json:"background"`
	Conversation any    `json:"conversation"`

	fields object
	input  []json.RawMessage
}

func parseRequest(body []byte) (*request, error) {
	r := &request{Store: true, fields: object{}}
	body = bytes.TrimPrefix(body, []byte("\uFEFF"))
	if !jsonscan.ValidBytes(body) || !jsonscan.View(body).IsObject() {
		return nil, invalid("the request body must be one uncompressed JSON object")
	}

	// The input is most of a request, and json.Unmarshal would pass over it twice.
	withoutInput := []byte(`{"input":null`)
	for name, value := range jsonscan.MemberBytes(bytes.TrimSpace(body)) {
		r.fields[name] = value
		if name != "input" {
			withoutInput = fmt.Appendf(withoutInput, ",%s:%s", encode(name), value)
		}
	}
	if err := json.Unmarshal(append(withoutInput, '}'), r); err != nil {
		return nil, invalid("a field has the wrong type: %v", err)
	}

	switch input := r.fields["input"]; {
	case bytes.HasPrefix(input, []byte(`"`)):
		r.input = append(r.input, object{"role": encode("user"), "content": input}.join())
	case bytes.HasPrefix(input, []byte("[")):
		for _, item := range jsonscan.MemberBytes(input) {
			r.input = append(r.input, item)
		}
	case input != nil && string(input) != "null":
		return nil, invalid("input must be a string or an array")
	}
	r.User = cmp.Or(r.User, r.Safety)
	switch {
	case r.Background:
		return nil, invalid("background is not supported on a route that stores responses")
	case r.Conversation != nil:
		return nil, invalid("conversation is not supported: use previous_response_id")
	case r.Store && !validUser(r.User):
		return nil, invalid("user and safety_identifier must have at most %d bytes, and no control characters",
			hastate.MaxTextBytes)
	}
	return r, nil
}

func validUser(user string) bool {
	return len(user) <= hastate.MaxTextBytes && !strings.ContainsFunc(user, unicode.IsControl)
}

// Turn is one request that creates a response.
type Turn struct {
	// remote is set in place of store at an application gate.
	remote   Remote
	store    *Store
	owner    Caller
	thread   string
	previous *string
	// record has no ID if the response is not to be stored.
	record record
}

// Begin checks a request, and returns a stateless one that contains its history.
func (s *Store) Begin(ctx context.Context, o Caller, body []byte) (*Turn, []byte, error) {
	if err := o.Reserve(Copies * len(body)); err != nil {
		return nil, nil, err
	}
	r, err := parseRequest(body)
	if err != nil {
		return nil, nil, err
	}
	return s.begin(ctx, o, r)
}

func (s *Store) begin(ctx context.Context, o Caller, r *request) (_ *Turn, _ []byte, err error) {
	if err := s.resolve(ctx, o, r); err != nil {
		return nil, nil, err
	}
	t := &Turn{
		store:  s,
		owner:  o,
		thread: newToken(),
		record: record{Version: recordVersion, User: r.User, Input: r.input},
	}
	stored := 0
	if r.Previous != "" {
		if stored, err = t.follow(ctx, r); err != nil {
			return nil, nil, err
		}
	}
	if r.Store {
		size := t.inputBytes() + recordOverhead
		if size+outputRoom > min(client.MaxAppendBytes, client.MaxConversationBytes-stored) {
			return nil, nil, &Error{http.StatusRequestEntityTooLarge, fmt.Sprintf(
				`too large to store: the limits are %d MiB for an input and %d MiB for a chain of responses: `+
					`start a new chain, or send "store": false`,
				(client.MaxAppendBytes-outputRoom)>>20, (client.MaxConversationBytes-outputRoom)>>20)}
		}
		if err := s.checkQuota(ctx, o.Owner, size); err != nil {
			return nil, nil, err
		}
		t.record.ID = IDPrefix + t.thread + newToken()
	} else {
		t.record.Input = nil
	}
	delete(r.fields, "previous_response_id")
	r.fields["store"] = encode(false)
	return t, r.fields.join(), nil
}

func (t *Turn) inputBytes() (n int) {
	for _, item := range t.record.Input {
		n += len(item) + len(",")
	}
	return n
}

// Memory is what the turn needs until it is committed: its input, the record, and the write in
// flight.
func (t *Turn) Memory() int { return 3 * t.inputBytes() }

// follow adds the history to a request, chooses the turn's thread, and returns the size of that.
func (t *Turn) follow(ctx context.Context, r *request) (int, error) {
	thread, err := t.store.load(ctx, t.owner, r.Previous)
	if err != nil {
		return 0, err
	}
	items, err := thread.history(r.Previous)
	if err != nil {
		return 0, err
	}
	untag(items)
	items = append(items, r.input...)
	index := thread.live[r.Previous]
	user := thread.records[index].User
	t.previous = new(r.Previous)
	t.record.User = cmp.Or(r.User, user)
	r.fields["input"] = encode(items)
	// A branch gets a copy: many branches would fill one thread, and a purge selects threads by
	// their one user.
	if t.record.User != user ||
		slices.ContainsFunc(thread.records[index+1:], func(r record) bool { return r.Response != nil }) {
		t.record.Input = items
		return 0, nil
	}
	t.thread = thread.name
	t.record.Parent = r.Previous
	return thread.bytes, nil
}

var errMalformed = &Error{http.StatusBadGateway, "the model server's response is not a response object"}

// label makes a server's response object describe the client's request.
func (t *Turn) label(response []byte) ([]byte, error) {
	var fields object
	if jsonscan.TooDeep(response) || json.Unmarshal(response, &fields) != nil || fields == nil {
		return nil, errMalformed
	}
	fields["previous_response_id"] = encode(t.previous)
	fields["store"] = encode(t.record.ID != "")
	if t.record.ID != "" {
		fields["id"] = encode(t.record.ID)
	}
	var output []json.RawMessage
	if json.Unmarshal(fields["output"], &output) == nil {
		for i, item := range output {
			output[i] = t.tag(item, "id")
		}
		fields["output"] = encode(output)
	}
	return encode(fields), nil
}

// Finish commits a server's final response object, and returns the one for the client.
func (t *Turn) Finish(ctx context.Context, response []byte) ([]byte, error) {
	response, err := t.label(response)
	if err != nil || t.record.ID == "" || gjson.GetBytes(response, "status").Str == "failed" {
		return response, err
	}
	if !gjson.GetBytes(response, "output").Exists() {
		return nil, errMalformed
	}
	t.record.Response = response
	if err := t.commit(ctx); err != nil {
		return nil, err
	}
	return response, nil
}

func (t *Turn) commit(ctx context.Context) error {
	if t.remote != nil {
		_, err := t.remote(ctx, StepCommit, encode(remoteTurn{t.thread, t.previous, t.record}))
		return err
	}
	item := encode(t.record)
	conversation := t.store.conversation(t.owner.Owner, t.thread, t.record.User)
	if _, err := conversation.Append(ctx, item); err != nil {
		return err
	}
	size := int64(len(item))
	if t.record.Parent == "" {
		size += threadCharge
	} else if err := t.checkHistory(ctx, conversation); err != nil {
		return err
	}
	t.store.account(t.owner.Owner).bytes.Add(size)
	return nil
}

// Event returns the data of a stream's event as the client must get it. It commits before it
// returns the final one.
func (t *Turn) Event(ctx context.Context, data []byte) (_ []byte, err error) {
	var fields object
	if bytes.Contains(data, []byte(`"response"`)) {
		if jsonscan.TooDeep(data) {
			return nil, errMalformed
		}
		_ = json.Unmarshal(data, &fields) // anything but an object passes unchanged
	}
	switch kind := gjson.ParseBytes(fields["type"]).Str; {
	case fields["response"] == nil:
		return t.tag(t.tag(data, "item_id"), "item.id"), nil
	case kind == "response.completed" || kind == "response.incomplete":
		fields["response"], err = t.Finish(ctx, fields["response"])
	default:
		fields["response"], err = t.label(fields["response"])
	}
	return encode(fields), err
}
