// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"bytes"
	"encoding/json"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// This file is about bodies that are not in memory as a whole. The gate knows of those only what
// Fields has seen go by.

// sequenceField marks a request of a Triton sequence, at any depth.
const sequenceField = "sequence_id"

// errLatePin aborts an upload that was sent to any server, and turns out to need a certain one.
var errLatePin = &Error{"the request depends on one server's state, and says so too late in a large body"}

// Opaque reports whether the gate can place a request without parsing its body. That excludes text
// generation, whose tools and references may bind it to a server.
func (i *Info) Opaque() bool { return !i.Generates && i.Dialect != dialect.Responses }

// SetUpload is SetBody for an Opaque request whose body is not in memory. Unless the part that f
// has scanned pins the request, Scan fails if the rest does.
func (i *Info) SetUpload(f *Fields) {
	f.ignoreSequence = i.Dialect != nil || i.ModelSpecific
	i.Pinned = f.pins()
	f.unpinned = !i.Pinned
}

// pins reports whether the body so far binds its request to one server.
func (f *Fields) pins() bool { return f.pinned || (f.sequence && !f.ignoreSequence) }

// findSequence looks for sequenceField in the next bytes of a JSON body.
func (f *Fields) findSequence(p []byte) {
	const overlap = len(sequenceField) - 1
	if f.sequence {
		return
	}

	// The name may straddle two calls.
	f.tail = append(f.tail, p[:min(len(p), overlap)]...)
	f.sequence = bytes.Contains(f.tail, []byte(sequenceField)) || bytes.Contains(p, []byte(sequenceField))

	last := f.tail
	if len(p) > overlap {
		last = p
	}
	f.tail = append(f.tail[:0], last[max(len(last)-overlap, 0):]...)
}

// IsObject reports whether the body starts as a JSON object.
func (f *Fields) IsObject() bool { return f.scanner.Object }

// InObject reports whether the body so far ends within its first JSON object.
func (f *Fields) InObject() bool { return f.scanner.Object && !f.scanner.Done() }

// ModelMayFollow reports whether the rest of the body could name a model. A raw body, such as an
// image, names none.
func (f *Fields) ModelMayFollow() bool {
	if f.form != nil {
		return !f.form.done
	}
	return !f.scanner.Done()
}

// LimitOtherModels makes Scan fail if the rest of a form names another model, unless that is
// allowed. For JSON, it always fails.
func (f *Fields) LimitOtherModels(allowed func(model string) bool) {
	f.modelUsed = true
	if f.form != nil {
		f.form.mayFollow = allowed
	}
}

// modelFields returns how often the body has named its model: 0, 1, or more.
func (f *Fields) modelFields() int {
	switch model := f.values[fieldModel]; {
	case f.form != nil:
		return f.form.models
	case model.repeated:
		return 2
	case model.raw != "":
		return 1
	}
	return 0
}

// errModelRepeated refuses a body in which an edit would miss a model field.
var errModelRepeated = &Error{`a large request for a model alias must have the field "model" exactly once`}

// RenameEdits returns the edits that make the body name another model. Scan then fails if the rest
// of the body names a model again, because the server would get that name unchanged.
func (f *Fields) RenameEdits(model string) ([]buffer.Edit, error) {
	if f.modelFields() != 1 {
		return nil, errModelRepeated
	}
	f.renamed = true
	if f.form != nil {
		value := f.form.modelValue
		return []buffer.Edit{{Start: value.start, End: value.end, Text: model}}, nil
	}

	old := f.values[fieldModel]
	if len(old.raw) >= jsonscan.MaxToken { // its end is unknown
		return nil, &Error{"the name of the model is too long"}
	}
	quoted, _ := json.Marshal(model) //nolint:errchkjson // a string always encodes
	start := int64(old.offset)
	return []buffer.Edit{{Start: start, End: start + int64(len(old.raw)), Text: string(quoted)}}, nil
}

// ModelFirstEdits returns the edits that move a form's model field to the front, with model as its
// value. It returns nil for any other body, or if the field is near the front already.
func (f *Fields) ModelFirstEdits(model string) []buffer.Edit {
	form := f.form
	if form == nil || form.models != 1 || form.modelPart.start <= buffer.SmallBody/2 {
		return nil
	}
	newline := form.newline
	field := form.dashBoundary + newline +
		`Content-Disposition: form-data; name="model"` + newline + newline +
		model + newline
	return []buffer.Edit{
		{Start: form.firstPart, End: form.firstPart, Text: field},
		{Start: form.modelPart.start, End: form.modelPart.end},
	}
}
