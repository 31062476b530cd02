// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// listWriter writes a list of sessions as its pages arrive. JSON and YAML have the form of one
// ListResponse, which only finish completes. A list without values begins with keys_only, so that
// it is not imported by mistake.
type listWriter interface {
	write(sessions []*pb.Session) error
	finish() error
}

func (a *app) newListWriter(keysOnly bool) listWriter {
	switch a.format {
	case formatJSON:
		w := &jsonListWriter{out: cmp.Or(a.raw, a.out), pending: []byte("{\n")} // its strings are escaped
		if keysOnly {
			w.pending = append(w.pending, "  \"keys_only\": true,\n"...)
		}
		w.pending = append(w.pending, `  "sessions": [`...)
		return w
	case formatYAML:
		w := &yamlListWriter{out: a.out}
		if keysOnly {
			w.head = "keys_only: true\n"
		}
		return w
	default:
		return &tableListWriter{app: a}
	}
}

func writeOutput(out io.Writer, data []byte) error {
	if _, err := out.Write(data); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// tableListWriter aligns the columns within each block of about listPageSize rows.
type tableListWriter struct {
	*app
	pending []*pb.Session
	begun   bool
}

func (w *tableListWriter) write(sessions []*pb.Session) error {
	w.pending = append(w.pending, sessions...)
	if len(w.pending) < listPageSize {
		return nil
	}
	return w.finish()
}

func (w *tableListWriter) finish() error {
	return w.printTable(func(t table) {
		t.headed = true
		if !w.begun {
			t.head("SESSION", "OWNER", "REVISION", "EPOCH", "TTL", "MODEL", "LABELS")
		}
		for _, v := range w.pending {
			t.row(
				v.GetId(), v.GetOwner(), v.GetRevision(), v.GetEpoch(), ttlText(v.GetTtlMs()), v.GetModelDigest(),
				pairsText(v.GetLabels()),
			)
		}
		w.pending = nil
		w.begun = true
	})
}

type yamlListWriter struct {
	out io.Writer
	// head comes before the sessions.
	head  string
	begun bool
}

// yamlBlock is how many sessions are converted at once. The encoder keeps all events of a document,
// so larger blocks are slower.
const yamlBlock = 4

func (w *yamlListWriter) write(sessions []*pb.Session) error {
	for block := range slices.Chunk(sessions, yamlBlock) {
		raw := []byte(`{"sessions": [`)
		for _, session := range block {
			raw = append(appendSessionJSON(raw, session), ',')
		}
		raw[len(raw)-1] = ']'
		text := bytes.NewBufferString(w.head)
		if err := writeYAML(text, append(raw, '}')); err != nil {
			return fmt.Errorf("format output: %w", err)
		}
		if w.begun {
			text.Next(len(w.head + "sessions:\n"))
		}
		w.begun = true
		if err := writeOutput(w.out, text.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

func (w *yamlListWriter) finish() error {
	text := "next_page_token: \"\"\n"
	if !w.begun {
		text = w.head + "sessions: []\n" + text
	}
	return writeOutput(w.out, []byte(text))
}

type jsonListWriter struct {
	out     io.Writer
	pending []byte
	begun   bool
}

// jsonWriteBytes is about how much is written at once.
const jsonWriteBytes = 256 << 10

func (w *jsonListWriter) write(sessions []*pb.Session) error {
	for i, session := range sessions {
		if w.begun {
			w.pending = append(w.pending, ',')
		}
		w.begun = true
		w.pending = appendSessionJSON(w.pending, session)
		if len(w.pending) >= jsonWriteBytes || i == len(sessions)-1 {
			if err := writeOutput(w.out, w.pending); err != nil {
				return err
			}
			w.pending = w.pending[:0]
		}
	}
	return nil
}

func (w *jsonListWriter) finish() error {
	if w.begun {
		w.pending = append(w.pending, "\n  "...)
	}
	return writeOutput(w.out, append(w.pending, "],\n  \"next_page_token\": \"\"\n}\n"...))
}

// appendSessionJSON appends what app.print writes for a session in a list, without its reflection.
func appendSessionJSON(b []byte, s *pb.Session) []byte {
	const next = ",\n      "
	b = appendJSONString(append(b, "\n    {\n      \"group\": "...), s.GetGroup())
	b = appendJSONString(append(b, next+`"id": `...), s.GetId())
	b = appendJSONString(append(b, next+`"owner": `...), s.GetOwner())
	b = append(base64.StdEncoding.AppendEncode(append(b, next+`"value": "`...), s.GetValue()), '"')
	b = appendJSONNumber(append(b, next+`"base_offset": `...), s.GetBaseOffset())
	b = appendJSONString(append(b, next+`"model_digest": `...), s.GetModelDigest())
	b = appendJSONString(append(b, next+`"adapter": `...), s.GetAdapter())
	b = appendJSONMap(append(b, next+`"pointers": `...), s.GetPointers())
	b = appendJSONMap(append(b, next+`"labels": `...), s.GetLabels())
	b = appendJSONNumber(append(b, next+`"epoch": `...), s.GetEpoch())
	b = appendJSONNumber(append(b, next+`"ttl_ms": `...), s.GetTtlMs())
	b = appendJSONNumber(append(b, next+`"revision": `...), s.GetRevision())
	b = appendJSONNumber(append(b, next+`"create_revision": `...), s.GetCreateRevision())
	b = appendJSONNumber(append(b, next+`"written_age_ms": `...), s.GetWrittenAgeMs())
	return append(b, "\n    }"...)
}

// appendJSONNumber appends a string, as the API's JSON has for 64 bits.
func appendJSONNumber(b []byte, n uint64) []byte {
	return append(strconv.AppendUint(append(b, '"'), n, 10), '"')
}

func appendJSONMap(b []byte, m map[string]string) []byte {
	if len(m) == 0 {
		return append(b, "{}"...)
	}
	keys := make([]string, 0, hastate.MaxMapEntries) // on the stack
	for key := range m {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	separator := byte('{')
	for _, key := range keys {
		b = appendJSONString(append(append(b, separator), "\n        "...), key)
		b = appendJSONString(append(b, ": "...), m[key])
		separator = ','
	}
	return append(b, "\n      }"...)
}

func appendJSONString(b []byte, text string) []byte {
	for i := range len(text) {
		if c := text[i]; c < ' ' || c > '~' || c == '"' || c == '\\' {
			var quoted strings.Builder
			encoder := json.NewEncoder(&quoted)
			encoder.SetEscapeHTML(false)
			_ = encoder.Encode(text) // every string can be encoded
			return append(b, escape(strings.TrimSuffix(quoted.String(), "\n"))...)
		}
	}
	return append(append(append(b, '"'), text...), '"')
}
