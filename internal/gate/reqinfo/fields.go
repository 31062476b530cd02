// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"errors"
	"fmt"
	"mime"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// The top-level fields whose values the gate acts on. Those from fieldPrevious on name a stored
// response.
const (
	fieldModel = iota
	fieldStream
	fieldStreamOptions
	fieldStore
	fieldPrevious
	fieldConversation
	fieldRequestID
	fieldCount
)

var (
	fieldNames = [fieldCount]string{
		"model", "stream", "stream_options", "store", "previous_response_id", "conversation", "request_id",
	}
	// pinningFields refer to state on one server: an SGLang session, or a disaggregated prefill.
	pinningFields = strings.Fields("session_params kv_transfer_params ec_transfer_params bootstrap_room")
)

// Error is why the gate and a model server could read a body differently.
type Error struct{ Reason string }

func (e *Error) Error() string { return e.Reason }

func conflict(name string) error {
	return &Error{fmt.Sprintf("the request has the field %q more than once, with different values", name)}
}

// ErrLateReference means that a body names a stored response after ForbidReferences.
var ErrLateReference = errors.New("the request names a stored response, and was not buffered")

type value struct {
	raw    string
	offset int
	// repeated is set if the field occurs again.
	repeated bool
	// exact is set if the field is spelled as in the API.
	exact bool
}

func (v value) parsed() gjson.Result { return gjson.Parse(v.raw) }
func (v value) set() bool            { return v.raw != "" && v.raw != "null" && v.raw != `""` }

// Fields collects the top-level fields of a JSON body while it arrives, or the model of a form. It
// ignores the case of JSON names, as Ollama does. The zero value is for JSON.
type Fields struct {
	scanner   jsonscan.Scanner
	values    [fieldCount]value
	pinned    bool
	forbidden bool
	// name is the last string in a field "name".
	name string
	// spans locate the fields that raw returns.
	spans [len(spanNames)][2]int

	// form is nil unless the body is a multipart form.
	form *formScanner
	// modelUsed is set by LimitOtherModels.
	modelUsed bool
	// renamed is set by RenameEdits.
	renamed bool

	// finder is nil until FindAdapters.
	finder *jsonscan.Finder
	// adapters are for TakeAdapters.
	adapters []string

	// sequence is set if a JSON body has sequenceField.
	sequence bool
	// ignoreSequence is set if that means nothing at the request's path.
	ignoreSequence bool
	// tail has the last bytes that were searched for it.
	tail []byte
	// unpinned is set if the gate has decided that any server will do.
	unpinned bool
}

// NewFields returns the Fields for a body with that Content-Type.
func NewFields(contentType string) *Fields {
	f := new(Fields)
	if contentType == "application/json" {
		return f
	}
	kind, params, _ := mime.ParseMediaType(contentType) // servers take JSON under any type
	if kind == "multipart/form-data" {
		f.form = newFormScanner(params["boundary"])
	}
	return f
}

var spanNames = [...]string{
	"messages", "input", "prompt", "prompt_cache_key", "priority", "tools", "_debug_render_only",
}

// raw returns one of spanNames from the whole body that f has scanned.
func (f *Fields) raw(body []byte, name string) gjson.Result {
	span := f.spans[slices.Index(spanNames[:], name)]
	return jsonscan.View(body[span[0]:span[1]])
}

// Scan processes the next part of the body. Its error is an *Error or ErrLateReference.
func (f *Fields) Scan(p []byte) error {
	if f.scanner.OnField == nil {
		f.scanner.OnField = f.add
	}
	err := f.scanner.Scan(p)
	if errors.Is(err, jsonscan.ErrTooDeep) {
		return &Error{err.Error()}
	}
	if err != nil {
		return err
	}
	if f.scanner.Object {
		f.findSequence(p)
	}
	if f.scanner.Object && f.finder != nil {
		if err := f.finder.Scan(p); err != nil {
			return &Error{err.Error()}
		}
	}
	if f.form != nil {
		f.form.scan(p)
	}

	// The gate may have acted on the start of the body already. The rest must not contradict that.
	switch {
	case f.modelUsed && f.form != nil && f.form.err != nil:
		return f.form.err
	case f.renamed && f.modelFields() > 1:
		return errModelRepeated
	case f.unpinned && f.pins():
		return errLatePin
	}
	return nil
}

func (f *Fields) add(field jsonscan.Field) error {
	name := jsonscan.View(field.Name).Str
	is := func(known string) bool { return strings.EqualFold(name, known) }
	f.pinned = f.pinned || slices.ContainsFunc(pinningFields, is) && string(field.Value) != "null"
	if value := jsonscan.View(field.Value); is("name") && value.Type == gjson.String {
		f.name = strings.Clone(value.Str)
	}
	if i := slices.Index(spanNames[:], name); i >= 0 {
		f.spans[i] = [2]int{field.Offset, field.End}
	}
	i := slices.IndexFunc(fieldNames[:], is)
	if i < 0 {
		return nil
	}
	old := f.values[i]
	v := value{
		raw:      string(field.Value),
		offset:   field.Offset,
		repeated: old.raw != "",
		exact:    old.exact || name == fieldNames[i],
	}
	if v.repeated && (v.raw != old.raw || len(v.raw) > jsonscan.MaxToken/2) {
		return conflict(fieldNames[i])
	}
	if f.forbidden && i >= fieldPrevious && v.set() {
		return ErrLateReference
	}
	f.values[i] = v
	return nil
}

// Wide reports whether the body may be JSON in UTF-16 or UTF-32, which Python servers read.
func (f *Fields) Wide() bool { return f.scanner.Wide }

// StoreOff reports whether the body says "store": false.
func (f *Fields) StoreOff() bool {
	return f.values[fieldStore].exact && f.values[fieldStore].raw == "false"
}

// Model returns the model that the scanned part of a JSON body or a form names, or "".
func (f *Fields) Model() (string, error) {
	switch {
	case f.form == nil:
		return f.values[fieldModel].parsed().Str, nil
	case f.scanner.Object:
		return "", &Error{"the Content-Type is multipart/form-data, but the body starts as JSON"}
	case f.form.err != nil:
		return "", f.form.err
	}
	return f.form.model, nil
}

// Name returns the field "name" as Ollama reads it, which may stand for the model.
func (f *Fields) Name() string { return f.name }

// CheckFormType returns an error for a Content-Type under which a server may find a form, although
// NewFields does not.
func CheckFormType(contentType string) error {
	kind, params, _ := mime.ParseMediaType(contentType)
	scanned := kind == "multipart/form-data" && params["boundary"] != ""
	if !scanned && strings.Contains(strings.ToLower(contentType), "multipart/") {
		return &Error{"the Content-Type of a form must be multipart/form-data, with one boundary"}
	}
	return nil
}

// OneModel returns the model that the values of a query parameter agree on.
func OneModel(values []string) (string, error) {
	if len(slices.Compact(slices.Clone(values))) > 1 {
		return "", conflict("model")
	}
	return values[0], nil
}
