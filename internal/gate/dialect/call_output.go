// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"strings"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// callOutput collects the client's events for calls that a server writes without its grammar. It keeps
// back the arguments of a strict function until they are known to fit its schema.
type callOutput struct {
	request *Request
	emitter emitter
	events  strings.Builder

	// call is the current call, with the arguments that the client had before.
	call prefill.Call
	// added has the arguments that follow those.
	added strings.Builder
	// passed is how many bytes of added have become events.
	passed int
	// strict is set if the call's function is.
	strict bool
	// uniqueKeys is set if no call may have a key twice.
	uniqueKeys bool
	// requiredKeys is set if every call must have the keys that its function requires.
	requiredKeys bool
	// skips is set once the server makes calls that the request does not allow.
	skips bool
}

func newCallOutput(r *Request, e emitter, interrupted prefill.Call) *callOutput {
	return &callOutput{request: r, emitter: e, call: interrupted, strict: r.isStrict(interrupted.Name)}
}

// beginCall begins a further call.
func (o *callOutput) beginCall(id, name string) {
	o.skips = o.request.oneCall
	if o.skips {
		return
	}
	o.call = prefill.Call{ID: id, Name: name}
	o.added.Reset()
	o.passed = 0
	o.strict = o.request.isStrict(name)
	o.events.WriteString(o.emitter.call(id, name))
}

// add adds to the arguments of the current call.
func (o *callOutput) add(piece string) {
	if !o.skips {
		o.added.WriteString(piece)
	}
}

// endCall returns ErrUnusableCall for a call that the server's grammar would have prevented.
func (o *callOutput) endCall() error {
	if o.skips {
		return nil
	}
	name, whole := o.call.Name, o.call.Arguments+o.added.String()
	if o.strict && !o.request.fitsSchema(name, whole) {
		return ErrUnusableCall
	}
	if (o.uniqueKeys && repeatsKey(whole)) || (o.requiredKeys && o.request.lacksKey(name, whole)) {
		return ErrUnusableCall
	}
	o.flush()
	return nil
}

// flush turns all arguments so far into an event.
func (o *callOutput) flush() {
	if pending := o.added.String()[o.passed:]; pending != "" {
		o.events.WriteString(o.emitter.delta(arguments, pending))
		o.passed += len(pending)
	}
}

// take returns the events that the client may get now.
func (o *callOutput) take() string {
	if !o.strict {
		o.flush()
	}
	events := o.events.String()
	o.events.Reset()
	return events
}
