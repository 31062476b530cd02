// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// The output formats.
const (
	formatTable = "table"
	formatWide  = "wide"
	formatJSON  = "json"
	formatYAML  = "yaml"
)

var formats = []string{formatTable, formatWide, formatJSON, formatYAML}

// forPeople: no program reads the output.
func (a *app) forPeople() bool { return a.format == formatTable || a.format == formatWide }

// print writes the reply of a command: the table for people, or the message with
// the field names of the API.
func (a *app) print(msg proto.Message, people func(table)) error {
	if a.forPeople() {
		return a.printTable(people)
	}
	raw, err := marshal(msg)
	if err != nil {
		return err
	}
	return a.printJSON(raw, false)
}

// printLine is print for one message of a stream: one line of JSON, or one YAML
// document.
func (a *app) printLine(msg proto.Message, people func(io.Writer) error) error {
	if a.forPeople() {
		return people(a.out)
	}
	raw, err := marshal(msg)
	if err != nil {
		return err
	}
	return a.printJSON(raw, true)
}

// printJSON writes JSON as the chosen format.
func (a *app) printJSON(raw []byte, line bool) error {
	var buf bytes.Buffer
	var err error
	switch {
	case a.format == formatYAML:
		if line {
			buf.WriteString("---\n")
		}
		err = writeYAML(&buf, raw)
	case line:
		err = json.Compact(&buf, raw)
		buf.WriteByte('\n')
	default:
		err = json.Indent(&buf, raw, "", "  ")
		buf.WriteByte('\n')
	}
	if err == nil {
		_, err = a.out.Write(buf.Bytes())
	}
	if err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// marshal gives a message its JSON form. Fields without a value are there too, so
// that a script need not care; protojson's deliberate changes of white space are
// undone by the caller.
func marshal(msg proto.Message) ([]byte, error) {
	raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}.Marshal(msg)
	if err != nil {
		return nil, fmt.Errorf("format output: %w", err)
	}
	return raw, nil
}

// forYAML escapes what JSON has in its strings as it is, and what YAML refuses or
// takes for the end of a line.
func forYAML(raw []byte) []byte {
	var out []byte
	for _, r := range string(raw) {
		switch {
		case r == '\u2028', r == '\u2029', r == '\ufeff', r == '\ufffe', r == '\uffff', r >= 0x7f && r < 0xa0:
			out = fmt.Appendf(out, `\u%04x`, r)
		default:
			out = utf8.AppendRune(out, r)
		}
	}
	return out
}

// writeYAML writes JSON as YAML with the fields in their order.
func writeYAML(w io.Writer, raw []byte) error {
	var doc yaml.Node
	if err := yaml.Unmarshal(forYAML(raw), &doc); err != nil {
		return err
	}
	blockStyle(&doc)
	enc := yaml.NewEncoder(w)
	enc.SetIndent(2)
	if err := enc.Encode(&doc); err != nil {
		return err
	}
	return enc.Close()
}

// blockStyle takes JSON's style off, but from strings of which the encoder would make
// blocks, since it makes some that nobody can read. Escapes, too, are valid only in double quotes.
func blockStyle(n *yaml.Node) {
	if len(n.Content) > 0 || n.Kind == yaml.ScalarNode && !strings.ContainsFunc(n.Value, isUnsafe) {
		n.Style = 0
	}
	for _, child := range n.Content {
		blockStyle(child)
	}
}

// stamp shows a wall clock of the history.
func stamp(unixMillis int64) string {
	if unixMillis == 0 {
		return ""
	}
	return time.UnixMilli(unixMillis).UTC().Format("2006-01-02T15:04:05.000Z")
}

// seconds shows a wall clock where a part of a second says nothing.
func seconds(unixMillis int64) string {
	if unixMillis == 0 {
		return ""
	}
	return time.UnixMilli(unixMillis).UTC().Format(time.RFC3339)
}

// millis shows a duration.
func millis[N uint32 | uint64](ms N) string {
	return (time.Duration(ms) * time.Millisecond).String()
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
