// SPDX-License-Identifier: Apache-2.0

package responses

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/client"
)

// The ID of a stored output item is the server's ID and a tag, which is the response's ID without
// responseKind. A reference to an item therefore needs no index.
const (
	responseKind = "resp"
	tagLength    = len(IDPrefix) - len(responseKind) + 2*tokenLength
)

// splitItemID returns the server's ID of an item, and the ID of its response. ok is false without a
// tag.
func splitItemID(id string) (original, response string, ok bool) {
	at := max(0, len(id)-tagLength)
	response = responseKind + id[at:]
	return id[:at], response, at > 0 && strings.HasPrefix(response, IDPrefix)
}

// replace returns a copy of data in which field, which was found in data, has a new value.
func replace(data []byte, field gjson.Result, value string) []byte {
	return slices.Concat(data[:field.Index], encode(value), data[field.Index+len(field.Raw):])
}

// tag adds the turn's tag to the item ID at path, if there is one.
func (t *Turn) tag(data []byte, path string) []byte {
	if id := gjson.GetBytes(data, path); id.Str != "" && t.record.ID != "" {
		return replace(data, id, id.Str+strings.TrimPrefix(t.record.ID, responseKind))
	}
	return data
}

// untag restores the server's IDs, which it may check, and reports whether any item had a tag.
func untag(items []json.RawMessage) (changed bool) {
	for i, item := range items {
		id := gjson.GetBytes(item, "id")
		if original, _, ok := splitItemID(id.Str); ok {
			items[i] = replace(item, id, original)
			changed = true
		}
	}
	return changed
}

// resolve replaces each item_reference in a request's input with the stored item.
func (s *Store) resolve(ctx context.Context, o Caller, r *request) (err error) {
	loaded := &thread{}
	size := 0
	for i, item := range r.input {
		if gjson.GetBytes(item, "type").Str != "item_reference" {
			continue
		}
		id := gjson.GetBytes(item, "id").Str
		if id == "" {
			return invalid("an item_reference needs an id")
		}
		_, response, ok := splitItemID(id)
		if !ok {
			return itemNotFound(id)
		}
		if _, ok := loaded.live[response]; !ok {
			if loaded, err = s.load(ctx, o, response); err != nil {
				return err
			}
		}
		source := loaded.records[loaded.live[response]]
		output := gjson.GetBytes(source.Response, "output").Array()
		at := slices.IndexFunc(output, func(item gjson.Result) bool { return item.Get("id").Str == id })
		if at < 0 {
			return itemNotFound(id)
		}
		size += len(output[at].Raw)
		if size > client.MaxAppendBytes {
			return &Error{
				http.StatusRequestEntityTooLarge,
				fmt.Sprintf("the referenced items exceed %d MiB", client.MaxAppendBytes>>20),
			}
		}
		// A purge must find the copy.
		r.input[i] = json.RawMessage(output[at].Raw)
		r.User = cmp.Or(r.User, source.User)
	}
	if untag(r.input) {
		r.fields["input"] = encode(r.input)
	}
	return nil
}

func itemNotFound(id string) error {
	return &Error{
		http.StatusNotFound,
		fmt.Sprintf(
			`item %.120q is not the output of a stored response: send the item itself, as SDKs do with "store": false`,
			id,
		),
	}
}
