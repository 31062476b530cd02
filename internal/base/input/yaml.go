// SPDX-License-Identifier: Apache-2.0

package input

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// ErrSeveralDocuments is returned by DecodeYAML after it has decoded the first document.
var ErrSeveralDocuments = errors.New("the file has more than one document: keep one")

// maxYAMLErrors bounds the errors that are reported for one file.
const maxYAMLErrors = 10

// DecodeYAML decodes a config file over the struct that out points to. Unknown keys are refused.
// The error is one line that gives the line number and the key of each mistake.
//
// Durations, booleans and integers take the same forms as flags. An integer takes size units if
// its key ends in "_bytes". A field's "input" tag adds a form, also to the values of a map:
//
//	size     an integer with size units
//	list     a []string that may be one string; see List
//	command  a []string that may be one string, a script for /bin/sh
func DecodeYAML(data []byte, out any) error {
	data = Text(data)
	parser := yaml.NewDecoder(bytes.NewReader(data))
	var doc yaml.Node
	err := parser.Decode(&doc)
	if errors.Is(err, io.EOF) {
		return nil
	}
	if err != nil {
		return ExplainSyntax(data, 1, err)
	}
	// This pass finds duplicate keys, alias cycles and alias bombs, so the walk need not.
	err = doc.Decode(new(any))
	if duplicates, ok := errors.AsType[*yaml.TypeError](err); ok {
		return joinLine(duplicates.Errors)
	}
	if err != nil {
		return err
	}
	var d decoder
	d.decode(doc.Content[0], reflect.ValueOf(out).Elem(), "", "")
	if len(d.errs) > 0 {
		return joinLine(d.errs)
	}
	for {
		var next any
		err := parser.Decode(&next)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil || next != nil {
			return ErrSeveralDocuments
		}
	}
}

func joinLine(errs []string) error {
	if more := len(errs) - maxYAMLErrors; more > 0 {
		errs = append(errs[:maxYAMLErrors], fmt.Sprintf("and %d more", more))
	}
	return errors.New(strings.Join(errs, "; "))
}

// syntaxCauses are common causes of syntax errors that the parser's messages do not name.
var syntaxCauses = []struct {
	pattern *regexp.Regexp
	text    string
}{
	{regexp.MustCompile(`(?m)^[ -]*\t`), "is indented with a tab, and YAML allows only spaces"},
	{regexp.MustCompile(`(?m)^[^#\n]*\x{a0}`), "has a non-breaking space (U+00A0): replace it with a space"},
	{regexp.MustCompile("(?m)^```"), "is a Markdown code fence: remove it"},
}

// ExplainSyntax adds a likely cause to a parser's error about data, which begins on firstLine of its
// file.
func ExplainSyntax(data []byte, firstLine int, err error) error {
	for _, cause := range syntaxCauses {
		if at := cause.pattern.FindIndex(data); at != nil {
			return fmt.Errorf("line %d %s (%w)", firstLine+bytes.Count(data[:at[0]], []byte("\n")), cause.text, err)
		}
	}
	return err
}

// SeveralForms is a type that can be written in more than one way.
type SeveralForms interface {
	// DecodeForm calls decode with the node and the value that fit the form of n, which is not
	// null.
	DecodeForm(n *yaml.Node, decode func(n *yaml.Node, out any)) error
}

// decoder walks a YAML tree and a Go value together, and collects the mistakes.
type decoder struct{ errs []string }

func (d *decoder) failf(n *yaml.Node, path, format string, args ...any) {
	d.errs = append(d.errs,
		fmt.Sprintf("line %d: %s: ", n.Line, cmp.Or(path, "top level"))+fmt.Sprintf(format, args...))
}

func (d *decoder) decode(n *yaml.Node, v reflect.Value, path, form string) {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	custom, hasForms := reflect.TypeAssert[SeveralForms](v.Addr())
	switch kind := v.Kind(); {
	case n.ShortTag() == "!!null": // empties a list, and leaves the default of anything else
		if kind == reflect.Slice || kind == reflect.Map {
			v.SetZero()
		}
	case hasForms:
		err := custom.DecodeForm(n, func(n *yaml.Node, out any) {
			d.decode(n, reflect.ValueOf(out).Elem(), path, form)
		})
		if err != nil {
			d.failf(n, path, "%v", err)
		}
	case kind == reflect.Struct || kind == reflect.Map:
		d.mapping(n, v, path, form)
	case kind == reflect.Slice:
		d.list(n, v, path, form)
	case n.Kind != yaml.ScalarNode:
		d.failf(n, path, "expected a single value, not a list or mapping (quote text that starts with [ or {)")
	case n.Decode(v.Addr().Interface()) != nil:
		if err := setScalar(v, n.Value, form); err != nil {
			d.failf(n, path, "invalid value %q: %v", n.Value, err)
		}
	}
}

func (d *decoder) mapping(n *yaml.Node, v reflect.Value, path, itemForm string) {
	var values map[string]yaml.Node // the library resolves merge keys
	if n.Kind != yaml.MappingNode || n.Decode(&values) != nil {
		d.failf(n, path, `expected a mapping ("key: value" lines)`)
		return
	}
	if v.Kind() == reflect.Map && v.IsNil() {
		v.Set(reflect.MakeMap(v.Type()))
	}
	keys := slices.SortedFunc(maps.Keys(values), func(a, b string) int {
		return cmp.Or(values[a].Line-values[b].Line, cmp.Compare(a, b))
	})
	for _, key := range keys {
		value := values[key]
		below := strings.TrimPrefix(path+"."+key, ".")
		if v.Kind() == reflect.Map {
			item := reflect.New(v.Type().Elem()).Elem()
			d.decode(&value, item, below, itemForm)
			v.SetMapIndex(reflect.ValueOf(key), item)
			continue
		}
		names := keysOf(v.Type())
		i := slices.Index(names, key)
		if i < 0 || isNoKey(key) {
			d.unknownKey(n, &value, path, key, slices.DeleteFunc(names, isNoKey))
			continue
		}
		form := v.Type().Field(i).Tag.Get("input")
		if strings.HasSuffix(key, "_bytes") {
			form = "size"
		}
		d.decode(&value, v.Field(i), below, form)
	}
}

// keysOf returns the YAML key of each field of a struct type.
func keysOf(t reflect.Type) []string {
	names := make([]string, t.NumField())
	for i := range names {
		names[i], _, _ = strings.Cut(t.Field(i).Tag.Get("yaml"), ",")
	}
	return names
}

// isNoKey reports whether a result of keysOf belongs to a field that no file may set.
func isNoKey(name string) bool { return name == "-" || name == "" }

func (d *decoder) unknownKey(mapping, at *yaml.Node, path, key string, names []string) {
	for i := 0; i < len(mapping.Content) && len(d.errs) < maxYAMLErrors; i += 2 {
		if mapping.Content[i].Value == key {
			at = mapping.Content[i] // a nested value starts on a later line
		}
	}
	hint := "valid keys: " + strings.Join(names, ", ")
	bare := strings.NewReplacer(".", "", "-", "", "_", "", " ", "").Replace
	for _, name := range names {
		if bare(name) == bare(Keyword(key)) {
			hint = "did you mean " + name + "?"
		}
	}
	d.failf(at, path, "key %q is not known (%s)", key, hint)
}

func (d *decoder) list(n *yaml.Node, v reflect.Value, path, form string) {
	switch {
	case n.Kind == yaml.SequenceNode:
		v.Set(reflect.MakeSlice(v.Type(), 0, len(n.Content)))
		for i, child := range n.Content {
			if child.ShortTag() != "!!null" {
				item := reflect.New(v.Type().Elem()).Elem()
				d.decode(child, item, fmt.Sprintf("%s[%d]", path, i), "")
				v.Set(reflect.Append(v, item))
			}
		}
	case n.Kind == yaml.ScalarNode && form == "list":
		v.Set(reflect.ValueOf(List(n.Value)))
	case n.Kind == yaml.ScalarNode && form == "command":
		argv, err := shellCommand(n.Value)
		if err != nil {
			d.failf(n, path, "%v", err) // a command may have a secret
		}
		v.Set(reflect.ValueOf(argv))
	default:
		d.failf(n, path, `expected a list ([a, b], or lines that start with "- ")`)
	}
}

// convertDecimal accepts a number in quotes, as templates write it.
func convertDecimal(text string) (string, error) {
	text = strings.TrimSpace(text)
	if _, err := strconv.ParseFloat(text, 64); err != nil {
		return "", errors.New("expected a number, such as 2 or 0.5")
	}
	return text, nil
}

// setScalar sets v from text that the YAML library does not accept for its type.
func setScalar(v reflect.Value, text, form string) error {
	convert := convertInteger
	switch {
	case v.Type() == reflect.TypeFor[time.Duration]():
		convert = convertDuration
	case v.Kind() == reflect.Bool, v.Type() == reflect.TypeFor[*bool]():
		convert = convertBool
	case v.Kind() == reflect.Float64:
		convert = convertDecimal
	case form == "size":
		convert = convertSize
	}
	text, err := convert(text)
	if err != nil {
		return err
	}
	if plain := (yaml.Node{Kind: yaml.ScalarNode, Value: text}); plain.Decode(v.Addr().Interface()) != nil {
		return errRange
	}
	return nil
}
