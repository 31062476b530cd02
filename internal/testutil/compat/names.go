// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Flags lists cmd and its subcommands with their aliases, flags and shorthands. Inherited flags
// are listed for every command, so a flag can move to a parent command.
func Flags(cmd *cobra.Command) []string {
	name := cmd.CommandPath()
	lines := []string{name}
	for _, alias := range cmd.Aliases {
		lines = append(lines, name+" alias "+alias)
	}
	add := func(f *pflag.Flag) {
		lines = append(lines, name+" --"+f.Name)
		if f.Shorthand != "" {
			lines = append(lines, name+" --"+f.Name+" -"+f.Shorthand)
		}
		if f.NoOptDefVal != "" {
			lines = append(lines, name+" --"+f.Name+" needs no value")
		}
	}
	cmd.LocalFlags().VisitAll(add)
	cmd.InheritedFlags().VisitAll(add)
	for _, sub := range cmd.Commands() {
		lines = append(lines, Flags(sub)...)
	}
	return lines
}

// Fields lists the paths of the fields of T as the struct tag ("json" or "yaml") names them.
// Each path starts with prefix.
func Fields[T any](tag, prefix string) []string { return fields(reflect.TypeFor[T](), tag, prefix) }

func fields(t reflect.Type, tag, prefix string) []string {
	var lines []string
	switch t.Kind() {
	case reflect.Pointer:
		return fields(t.Elem(), tag, prefix)
	case reflect.Slice:
		return fields(t.Elem(), tag, prefix+"[]")
	case reflect.Map:
		return fields(t.Elem(), tag, prefix+".*")
	case reflect.Struct:
		for f := range t.Fields() {
			name, _, _ := strings.Cut(f.Tag.Get(tag), ",")
			switch {
			case name == "" && f.Anonymous:
				lines = append(lines, fields(f.Type, tag, prefix)...)
			case name != "" && name != "-":
				lines = append(lines, prefix+"."+name)
				lines = append(lines, fields(f.Type, tag, prefix+"."+name)...)
			}
		}
	}
	return lines
}

// JSON lists the path and the JSON type of every value in a sequence of JSON documents. Each
// path starts with prefix.
func JSON(tb testing.TB, prefix string, data []byte) []string {
	tb.Helper()
	var lines []string
	dec := json.NewDecoder(bytes.NewReader(data))
	for dec.More() {
		var value any
		if err := dec.Decode(&value); err != nil {
			tb.Fatalf("%s: %v in %q", prefix, err, data)
		}
		lines = append(lines, jsonPaths(prefix, value)...)
	}
	if len(lines) == 0 {
		tb.Fatalf("%s: no JSON values in %q", prefix, data)
	}
	return lines
}

func jsonPaths(path string, value any) []string {
	var lines []string
	switch v := value.(type) {
	case map[string]any:
		for key, member := range v {
			lines = append(lines, jsonPaths(path+"."+key, member)...)
		}
		return append(lines, path+" object")
	case []any:
		for _, element := range v {
			lines = append(lines, jsonPaths(path+"[]", element)...)
		}
		return append(lines, path+" array")
	case float64:
		return []string{path + " number"}
	case nil:
		return []string{path + " null"}
	}
	return []string{fmt.Sprintf("%s %T", path, value)}
}
