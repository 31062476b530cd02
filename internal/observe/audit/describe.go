// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// recordedText lists the text fields of requests that are recorded. All others are left out, so
// that a new field is safe by default: a model's URI or labels can hold credentials.
var recordedText = []protoreflect.Name{
	"group", "node_id", "address", "to", "name", "version", "digest", "alias", "if_version", "preferred_zone", "id",
	"certificate_id", "cluster_id",
}

// maxValueRunes shortens each text, so that one long value cannot push the others out of an entry.
const maxValueRunes = 128

// maxListItems is how many items of a list are recorded.
const maxListItems = 16

// describe returns the fields of a request as key=value pairs. It leaves out bytes, maps and
// request IDs.
func describe(req proto.Message) string {
	if req == nil {
		return ""
	}
	if purge, ok := req.(*pb.PurgeSessionsRequest); ok {
		return describePurge(purge)
	}
	return strings.Join(appendFields(nil, req.ProtoReflect()), " ")
}

func appendFields(pairs []string, m protoreflect.Message) []string {
	if _, ok := m.Interface().(*pb.RequestId); ok {
		return pairs
	}
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch {
		case !m.Has(f) || f.IsMap():
		case f.IsList():
			list := m.Get(f).List()
			before := len(pairs)
			for j := range min(list.Len(), maxListItems) {
				pairs = appendValue(pairs, f, list.Get(j))
			}
			if len(pairs) > before {
				pairs = append(pairs, omitted(list.Len()-maxListItems)...)
			}
		default:
			pairs = appendValue(pairs, f, m.Get(f))
		}
	}
	return pairs
}

func appendValue(pairs []string, f protoreflect.FieldDescriptor, v protoreflect.Value) []string {
	var text string
	switch f.Kind() {
	case protoreflect.MessageKind:
		return appendFields(pairs, v.Message())
	case protoreflect.BytesKind:
		return pairs
	case protoreflect.StringKind:
		if !slices.Contains(recordedText, f.Name()) {
			return pairs
		}
		text = quote(fmt.Sprintf("%.*s", maxValueRunes, v.String()))
	case protoreflect.EnumKind:
		if known := f.Enum().Values().ByNumber(v.Enum()); known != nil {
			text = string(known.Name())
			break
		}
		fallthrough
	default:
		text = v.String()
	}
	return append(pairs, string(f.Name())+"="+text)
}

// quote adds quotes to a text that has spaces or needs escapes.
func quote(text string) string {
	if quoted := strconv.Quote(text); strings.Contains(text, " ") || quoted[1:len(quoted)-1] != text {
		return quoted
	}
	return text
}

// omitted returns the pair that ends a list from which items were cut, if there are any.
func omitted(items int) []string {
	if items <= 0 {
		return nil
	}
	return []string{fmt.Sprintf("omitted=%d", items)}
}
