// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"iter"
	"slices"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hastate/hastate"
)

// countLimit bounds the elements of some repeated or map fields of one message, together.
type countLimit struct {
	name    string
	maximum uint64
	fields  []protoreflect.FullName
	// element is what an error calls one element that breaks another limit; it may be empty.
	element string
}

// countLimits cover every repeated and map field of the public API's requests. They are checked on
// the encoded request, because an element of two bytes can take hundreds when decoded.
var countLimits = [...]countLimit{
	{
		"operations of a batch",
		hastate.MaxBatchOps,
		[]protoreflect.FullName{"hastate.v1.BatchRequest.ops", "hastate.v1.PipelineItem.ops"},
		"operation",
	},
	{"items of a message", maxPipelineItems, []protoreflect.FullName{"hastate.v1.PipelineRequest.items"}, ""},
	{"entries of pointers", hastate.MaxMapEntries, []protoreflect.FullName{"hastate.v1.Session.pointers"}, ""},
	{"entries of adapters", hastate.MaxMapEntries, []protoreflect.FullName{"hastate.v1.ModelVersion.adapters"}, ""},
	{
		"entries of labels",
		hastate.MaxMapEntries,
		[]protoreflect.FullName{
			"hastate.v1.Session.labels", "hastate.v1.AppendRequest.labels", "hastate.v1.FindRequest.labels",
			"hastate.v1.CountRequest.labels", "hastate.v1.ModelVersion.labels",
		},
		"",
	},
	{"watched groups", maxWatchedGroups, []protoreflect.FullName{"hastate.v1.WatchRequest.groups"}, ""},
	{"entries of a message", maxSharedEntries, []protoreflect.FullName{
		"hastate.v1.SharedWatchRequest.end", "hastate.v1.SharedWatchRequest.begin",
		"hastate.v1.SharedWatchRequest.more",
	}, ""},
}

// limitOf returns the index of a field's limit in countLimits, or -1.
func limitOf(field protoreflect.FullName) int {
	return slices.IndexFunc(countLimits[:], func(l countLimit) bool { return slices.Contains(l.fields, field) })
}

// countPlan lists the fields of a message type that have a limit or contain one that has.
type countPlan map[protowire.Number]countRule

type countRule struct {
	limit  int  // index in countLimits, or -1 for a singular message
	packed bool // the elements may come as one run of varints
	inner  countPlan
}

var countPlans sync.Map // protoreflect.MessageDescriptor to countPlan

// planOf returns the plan of a message type, which must not contain itself.
func planOf(message protoreflect.MessageDescriptor) countPlan {
	if plan, ok := countPlans.Load(message); ok {
		return plan.(countPlan)
	}
	plan := countPlan{}
	for i := range message.Fields().Len() {
		field := message.Fields().Get(i)
		rule := countRule{limit: limitOf(field.FullName()), packed: field.IsPacked()}
		if field.Message() != nil {
			rule.inner = planOf(field.Message())
		}
		if rule.limit >= 0 || len(rule.inner) > 0 {
			plan[field.Number()] = rule
		}
	}
	countPlans.Store(message, plan)
	return plan
}

// check returns a *hastate.LimitError if an encoded message has too many elements in a field, at
// any depth. It leaves malformed input to the decoder.
func (p countPlan) check(message []byte) error {
	if len(p) == 0 {
		return nil
	}
	var t tally
	t.add(p, message)
	for i, n := range t.counts {
		if l := &countLimits[i]; n > l.maximum {
			return &hastate.LimitError{Limit: l.name, Maximum: l.maximum, Actual: n}
		}
	}
	if element := countLimits[t.innerLimit].element; t.inner != nil && element != "" && t.counts[t.innerLimit] > 1 {
		return fmt.Errorf("%s %d: %w", element, t.innerIndex, t.inner)
	}
	return t.inner
}

// tally counts the elements of one message and of its singular fields. A singular field may
// occur many times on the wire, and the decoder merges them, so their counts add up.
type tally struct {
	counts [len(countLimits)]uint64
	// inner is the error of the first element that breaks a limit of its own.
	inner      error
	innerLimit int
	innerIndex uint64
}

func (t *tally) add(p countPlan, message []byte) {
	for f := range wireFields(message) {
		rule, ok := p[f.number]
		switch {
		case !ok:
		case rule.limit < 0:
			if f.kind == protowire.BytesType {
				t.add(rule.inner, f.value)
			}
		case rule.packed:
			for _, b := range f.value {
				if b < 0x80 { // the last byte of a varint
					t.counts[rule.limit]++
				}
			}
		case f.kind == protowire.BytesType:
			if t.inner == nil {
				t.inner = rule.inner.check(f.value)
				t.innerLimit = rule.limit
				t.innerIndex = t.counts[rule.limit]
			}
			t.counts[rule.limit]++
		}
	}
}

// wireField is one field of an encoded message.
type wireField struct {
	number protowire.Number
	kind   protowire.Type
	// value excludes the tag and the length prefix.
	value []byte
	// err alone is set if the rest of the message is malformed.
	err error
}

// wireFields iterates over the fields of an encoded message.
func wireFields(message []byte) iter.Seq[wireField] {
	return func(yield func(wireField) bool) {
		for len(message) > 0 {
			number, kind, tagLen := protowire.ConsumeTag(message)
			valueLen := tagLen
			if tagLen > 0 {
				valueLen = protowire.ConsumeFieldValue(number, kind, message[tagLen:])
			}
			if valueLen < 0 {
				yield(wireField{err: protowire.ParseError(valueLen)})
				return
			}
			f := wireField{number: number, kind: kind, value: message[tagLen : tagLen+valueLen]}
			if kind == protowire.BytesType {
				f.value, _ = protowire.ConsumeBytes(f.value)
			}
			if !yield(f) {
				return
			}
			message = message[tagLen+valueLen:]
		}
	}
}
