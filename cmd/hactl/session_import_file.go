// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hastate/hastate/internal/base/input"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxListedBytes bounds the text of one session in a list. The largest has under a megabyte.
const maxListedBytes = 4 << 20

var (
	errNoList   = errors.New("this is not the output of 'hactl session list --values' with -o json or -o yaml")
	errCutOff   = errors.New("the list is cut off: make it again")
	errTooLarge = fmt.Errorf("a session has more than %d MiB of text", maxListedBytes>>20)
)

// listReader reads what a listWriter has written, one session at a time.
type listReader struct {
	visit func(*pb.Session) error
	// sessions is how many were read.
	sessions int
	// refused is set if visit has returned an error, which is then not about the text.
	refused bool
}

// readSessionList calls visit with each session of a list in JSON or YAML.
func readSessionList(r io.Reader, visit func(*pb.Session) error) error {
	text := bufio.NewReaderSize(input.TextReader(r), 64<<10)
	start, _ := text.Peek(512) // a later read reports the error
	l := &listReader{visit: visit}
	if bytes.HasPrefix(bytes.TrimSpace(start), []byte("{")) {
		return l.readJSON(text)
	}
	return l.readYAML(text)
}

// session takes one session as JSON.
func (l *listReader) session(raw []byte) error {
	l.sessions++
	session := &pb.Session{}
	if err := protojson.Unmarshal(raw, session); err != nil {
		return fmt.Errorf("session number %d: %w", l.sessions, err)
	}
	err := l.visit(session)
	l.refused = err != nil
	return err
}

// checkListField checks a field beside the sessions.
func checkListField(name string, value any) error {
	switch name {
	case "keys_only":
		if value != false {
			return errors.New("the list has no values: make it again with --values")
		}
	case "header", "next_page_token":
	default:
		return fmt.Errorf("%w: it has the field %.40q", errNoList, name)
	}
	return nil
}

// readJSON reads one list, or several that follow each other.
func (l *listReader) readJSON(r io.Reader) error {
	limited := &io.LimitedReader{R: r, N: maxListedBytes}
	decoder := json.NewDecoder(limited)
	for {
		token, err := decoder.Token()
		if errors.Is(err, io.EOF) && limited.N > 0 {
			return nil
		}
		if err == nil && token != json.Delim('{') {
			return errNoList
		}
		if err == nil {
			err = l.readJSONFields(decoder, limited)
		}
		var syntax *json.SyntaxError
		switch ended := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF); {
		case ended && limited.N == 0:
			return errTooLarge
		case ended:
			return errCutOff
		case errors.As(err, &syntax):
			return fmt.Errorf("invalid JSON after %d sessions: %s%w", l.sessions, jsonCause(decoder), err)
		case err != nil:
			return err
		}
	}
}

// jsonCause names what an editor or a chat has left in the text that a decoder has
// refused, or is empty.
func jsonCause(decoder *json.Decoder) string {
	rest, _ := io.ReadAll(decoder.Buffered()) // it is in memory
	switch {
	case bytes.HasPrefix(bytes.TrimSpace(rest), []byte("```")):
		return "remove the Markdown code fence: "
	case bytes.ContainsRune(rest, '\u00a0'):
		return "replace each non-breaking space (U+00A0) with a space: "
	}
	return ""
}

// readJSONFields reads a list after its opening brace.
func (l *listReader) readJSONFields(decoder *json.Decoder, limited *io.LimitedReader) error {
	for decoder.More() {
		name, err := decoder.Token()
		if err != nil {
			return err
		}
		if name == "sessions" {
			if err := l.readJSONSessions(decoder, limited); err != nil {
				return err
			}
			continue
		}
		var value any
		if err := decoder.Decode(&value); err != nil {
			return err
		}
		if err := checkListField(fmt.Sprint(name), value); err != nil {
			return err
		}
	}
	_, err := decoder.Token()
	return err
}

func (l *listReader) readJSONSessions(decoder *json.Decoder, limited *io.LimitedReader) error {
	if token, err := decoder.Token(); token != json.Delim('[') {
		return cmp.Or(err, errNoList)
	}
	for decoder.More() {
		limited.N = maxListedBytes
		var raw json.RawMessage
		if err := decoder.Decode(&raw); err != nil {
			return err
		}
		if err := l.session(raw); err != nil {
			return err
		}
	}
	_, err := decoder.Token()
	return err
}

var (
	// yamlField matches the line that begins a field of the list, and yamlItem one that begins a session.
	yamlField = regexp.MustCompile(`^["']?\w`)
	yamlItem  = regexp.MustCompile(`^ *-(\s|$)`)
)

// readYAML parses each field and each session by itself, because the parser reads whole documents.
// Only next_page_token, the last field, shows that a list is complete.
func (l *listReader) readYAML(r io.Reader) error {
	var part []byte
	firstLine := 1
	complete := false
	parsePart := func() error {
		isLast, err := l.yamlText(part, firstLine)
		complete = complete || isLast
		if err != nil && !l.refused {
			return input.ExplainSyntax(part, firstLine, err)
		}
		return err
	}

	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxListedBytes)
	inField := true
	for number := 1; lines.Scan(); number++ {
		line := lines.Bytes()
		if isField := yamlField.Match(line); isField || yamlItem.Match(line) {
			if err := parsePart(); err != nil {
				return err
			}
			part = part[:0]
			firstLine = number
			inField = isField
		}
		part = append(append(part, line...), '\n')
		if len(part) > maxListedBytes {
			return errTooLarge
		}
	}
	switch {
	case errors.Is(lines.Err(), bufio.ErrTooLong):
		return errTooLarge
	case lines.Err() != nil:
		return lines.Err()
	case !inField && !complete:
		return errCutOff
	}
	if err := parsePart(); err != nil || complete {
		return err
	}
	if l.sessions == 0 {
		return errNoList
	}
	return errCutOff
}

// yamlText is yamlPart for a text that begins on firstLine.
func (l *listReader) yamlText(text []byte, firstLine int) (isLast bool, err error) {
	var doc yaml.Node
	if err := yaml.Unmarshal(text, &doc); err != nil {
		return false, fmt.Errorf("in the part that begins on line %d: %w", firstLine, err)
	}
	if len(doc.Content) == 0 {
		return false, nil
	}
	return l.yamlPart(doc.Content[0])
}

// yamlPart takes sessions, or a field of the list. isLast reports whether that is next_page_token.
func (l *listReader) yamlPart(part *yaml.Node) (isLast bool, err error) {
	switch {
	case part.ShortTag() == "!!null":
		return false, nil
	case part.Kind == yaml.SequenceNode:
		for _, item := range part.Content {
			if err := l.yamlSession(item); err != nil {
				return false, err
			}
		}
		return false, nil
	case part.Kind != yaml.MappingNode || len(part.Content) != 2:
		return false, errNoList
	case part.Content[0].Value == "sessions":
		return l.yamlPart(part.Content[1])
	}
	name := part.Content[0].Value
	var value any
	if err := part.Content[1].Decode(&value); err != nil {
		return false, err
	}
	return name == "next_page_token", checkListField(name, value)
}

func (l *listReader) yamlSession(item *yaml.Node) error {
	keepAsText(item)
	var fields map[string]any
	if err := item.Decode(&fields); err != nil {
		return fmt.Errorf("session number %d: %w", l.sessions+1, err)
	}
	raw, err := json.Marshal(fields)
	if err != nil {
		return fmt.Errorf("session number %d: %w", l.sessions+1, err)
	}
	return l.session(raw)
}

// keepAsText makes every scalar a string, so that a label such as 007 or 2026-01-01 stays as it is
// written. The API's JSON takes numbers as strings.
func keepAsText(n *yaml.Node) {
	if n.Kind == yaml.ScalarNode && n.Value != "" {
		n.Tag = "!!str"
	}
	for _, child := range n.Content {
		keepAsText(child)
	}
}
