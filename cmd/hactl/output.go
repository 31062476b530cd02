// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"io"
	"strings"
	"time"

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

// writeYAML writes JSON as YAML with the fields in their order.
func writeYAML(w io.Writer, raw []byte) error {
	doc, err := readNode(jsontext.NewDecoder(bytes.NewBuffer(raw)))
	if err != nil {
		return err
	}
	enc := yaml.NewEncoder(w)
	enc.SetIndent(2)
	if err := enc.Encode(doc); err != nil {
		return err
	}
	return enc.Close()
}

// readNode reads one JSON value. The YAML parser could do so too, but takes several times as long.
func readNode(decoder *jsontext.Decoder) (*yaml.Node, error) {
	token, err := decoder.ReadToken()
	if err != nil {
		return nil, err
	}
	node := &yaml.Node{Kind: yaml.ScalarNode}
	switch token.Kind() {
	case '{':
		node.Kind = yaml.MappingNode
	case '[':
		node.Kind = yaml.SequenceNode
	case '"':
		node.Tag = "!!str"
		node.Value = token.String()
		// The encoder would make blocks, some of which nobody can read. Escapes, too, are valid only
		// in double quotes.
		if strings.ContainsFunc(node.Value, isUnsafe) {
			node.Style = yaml.DoubleQuotedStyle
		}
		return node, nil
	default:
		node.Value = token.String()
		return node, nil
	}

	for decoder.PeekKind() != '}' && decoder.PeekKind() != ']' {
		child, err := readNode(decoder)
		if err != nil {
			return nil, err
		}
		node.Content = append(node.Content, child)
	}
	_, err = decoder.ReadToken()
	return node, err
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
