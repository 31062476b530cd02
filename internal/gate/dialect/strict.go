// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/google/jsonschema-go/jsonschema"
	"github.com/tidwall/gjson"
)

// A server holds the calls of a strict function to its schema with a grammar, which cannot start inside
// a call. So the gate checks the call that a later server has finished.

// maxSchemaValues limits the size of a schema with its references expanded, and so the cost of a check.
const maxSchemaValues = 10_000

var errLargeSchema = errors.New("it is recursive or too large")

func (r *Request) isStrict(name string) bool { return r.tool(name).Get("strict").Bool() }

// fitsSchema reports whether arguments are valid for a function.
func (r *Request) fitsSchema(name, arguments string) bool {
	schema, err := r.resolveSchema(name)
	var value any
	return err == nil && json.Unmarshal([]byte(arguments), &value) == nil && schema.Validate(value) == nil
}

// repeatsKey reports whether arguments have a key twice.
func repeatsKey(arguments string) bool {
	given := map[string]bool{}
	for key := range gjson.Parse(arguments).ForEach {
		if given[key.Str] {
			return true
		}
		given[key.Str] = true
	}
	return false
}

// lacksKey reports whether arguments lack a key that their function requires.
func (r *Request) lacksKey(name, arguments string) bool {
	given := gjson.Parse(arguments).Map()
	return slices.ContainsFunc(r.schema(name).Get("required").Array(), func(required gjson.Result) bool {
		return !given[required.Str].Exists()
	})
}

// resolveSchema returns the checker of a function's arguments. It loads no other documents.
func (r *Request) resolveSchema(name string) (*jsonschema.Resolved, error) {
	root := r.schema(name)
	if !isSmallSchema(root) {
		return nil, errLargeSchema
	}
	var schema jsonschema.Schema
	if root.Exists() {
		if err := json.Unmarshal([]byte(root.Raw), &schema); err != nil {
			return nil, fmt.Errorf("read the schema: %w", err)
		}
	}
	schema.Schema = "" // the library refuses to check the drafts that it does not know by name
	return schema.Resolve(nil)
}

// isSmallSchema reports whether a schema is within maxSchemaValues, and has only references to paths
// in itself.
func isSmallSchema(root gjson.Result) bool {
	values := []gjson.Result{root}
	size := 0
	for i := 0; i < len(values); i++ {
		// Reading a value takes time for all that it contains.
		size += len(values[i].Raw)
		if len(values) > maxSchemaValues || size > 100*maxSchemaValues {
			return false
		}
		if values[i].Type != gjson.JSON {
			continue
		}
		for key, value := range values[i].ForEach {
			isReference := value.Type == gjson.String && (key.Str == "$ref" || key.Str == "$dynamicRef")
			if isReference {
				value = referredSchema(root, value.Str)
			}
			if !value.Exists() || (i > 0 && key.Str == "$id" && value.Type == gjson.String) {
				return false
			}
			values = append(values, value)
		}
	}
	return true
}

// referredSchema returns the part of a schema at a reference such as "#/$defs/Item", if there is one.
func referredSchema(root gjson.Result, reference string) gjson.Result {
	path, isLocal := strings.CutPrefix(reference, "#/")
	if !isLocal || strings.ContainsAny(path, "~%") {
		return gjson.Result{}
	}
	for name := range strings.SplitSeq(path, "/") {
		root = root.Get(gjson.Escape(name))
	}
	return root
}
