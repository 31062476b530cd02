// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// awkwardSessions returns sessions with binary values, and with text that JSON or YAML could mistake.
func awkwardSessions(n int) (sessions []*pb.Session) {
	texts := []string{"plain", "007", "null", "2026-01-01", `- "a": \ #`, "<é😀>", "a\nb\t\x7f\u202e\u2028", " ", ""}
	for i := range n {
		text := texts[i%len(texts)]
		sessions = append(sessions, &pb.Session{
			Group:          "g",
			Id:             fmt.Sprint(i, text),
			Owner:          text,
			Value:          []byte{0, 0xff, 0xfe, byte(i)},
			BaseOffset:     1 << 60,
			ModelDigest:    text,
			Adapter:        text,
			Pointers:       map[string]string{"kv": text},
			Labels:         map[string]string{"z": text, text + "k": "v", "a": "1"},
			Epoch:          2,
			TtlMs:          3,
			Revision:       4,
			CreateRevision: 5,
			WrittenAgeMs:   6,
		})
	}
	return sessions
}

// writeList writes sessions in pages of seven, after an empty one.
func writeList(t *testing.T, format string, keysOnly bool, sessions []*pb.Session) string {
	t.Helper()
	var out bytes.Buffer
	w := (&app{format: format, out: escaper{&out}, raw: &out}).newListWriter(keysOnly)
	err := w.write(nil)
	for page := range slices.Chunk(sessions, 7) {
		err = errors.Join(err, w.write(page))
	}
	if len(sessions) >= listPageSize && out.Len() == 0 {
		t.Errorf("%s: nothing is written before the end", format)
	}
	if err := errors.Join(err, w.finish()); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func readList(text string) (sessions []*pb.Session, err error) {
	err = readSessionList(strings.NewReader(text), func(s *pb.Session) error {
		sessions = append(sessions, s)
		return nil
	})
	return sessions, err
}

func sameSessions(a, b []*pb.Session) bool {
	return proto.Equal(&pb.ListResponse{Sessions: a}, &pb.ListResponse{Sessions: b})
}

func TestListWriter_WritesOneListResponseThatCanBeRead(t *testing.T) {
	for _, format := range []string{formatJSON, formatYAML} {
		for _, sessions := range [][]*pb.Session{nil, {{}}, awkwardSessions(40)} {
			var whole bytes.Buffer
			a := &app{format: format, out: escaper{&whole}}
			if err := a.print(&pb.ListResponse{Sessions: sessions}, nil); err != nil {
				t.Fatal(err)
			}
			text := writeList(t, format, false, sessions)
			if text != whole.String() {
				t.Errorf("got\n%s\nwant\n%s", text, &whole)
			}
			for _, saved := range []string{text, "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n")} {
				if got, err := readList(saved); err != nil || !sameSessions(got, sessions) {
					t.Errorf("%s: read %v, %v; want %v", format, got, err, sessions)
				}
			}
			if got, err := readList(writeList(t, format, true, sessions)); err == nil || len(got) > 0 {
				t.Errorf("%s without values: read %v, %v", format, got, err)
			}
		}
	}
}

func TestListWriter_StreamsEveryFormat(t *testing.T) {
	for _, format := range formats {
		text := writeList(t, format, false, awkwardSessions(listPageSize+10))
		isTable := format == formatTable || format == formatWide
		if isTable && (strings.Count(text, "\n") != listPageSize+11 || strings.Count(text, "SESSION") != 1) {
			t.Errorf("%s has %d lines", format, strings.Count(text, "\n"))
		}
	}
}

func TestListWriter_YAMLIsNotParsedOnItsWayOut(t *testing.T) {
	session := &pb.Session{Group: "g", Id: "a", Value: make([]byte, 300), Labels: map[string]string{"user": "7"}}
	sessions := slices.Repeat([]*pb.Session{session}, 100)
	w := (&app{format: formatYAML, out: io.Discard}).newListWriter(false)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := w.write(sessions)
	runtime.ReadMemStats(&after)

	// The encoder needs about 30 kB, and a parser would add 7 kB.
	if each := (after.TotalAlloc - before.TotalAlloc) / 100; err != nil || each > 34_000 {
		t.Errorf("%d bytes are allocated for each session, want at most 34,000; error: %v", each, err)
	}
}

func TestReadSessionList_RefusesACutList(t *testing.T) {
	sessions := awkwardSessions(2)
	for _, format := range []string{formatJSON, formatYAML} {
		text := writeList(t, format, false, sessions)
		for end := range strings.Index(text, "next_page_token") {
			got, err := readList(text[:end])
			if err == nil || !sameSessions(got, sessions[:len(got)]) {
				t.Fatalf("%q: read %v, %v", text[:end], got, err)
			}
		}
	}
}

func TestReadSessionList_RefusesOtherFiles(t *testing.T) {
	for text, want := range map[string]string{
		"SESSION  OWNER\na  -\n":                                         "not the output",
		`{"group": "g", "id": "a"}`:                                      "not the output",
		`{"sessions": [{"id": "a", "ttl": 5}]}`:                          `unknown field "ttl"`,
		`{"sessions": [{"value": "not base64"}]}`:                        "session number 1",
		`{"sessions": [{"id": "` + strings.Repeat("a", 2*maxListedBytes): "more than 4 MiB",
	} {
		if got, err := readList(text); err == nil || !strings.Contains(err.Error(), want) || len(got) > 0 {
			t.Errorf("%.50q: read %v, %v; want %q", text, got, err, want)
		}
	}
}

func TestReadSessionList_NamesWhatAnEditorHasLeft(t *testing.T) {
	for _, format := range []string{formatJSON, formatYAML} {
		text := writeList(t, format, false, []*pb.Session{{Group: "g", Id: "a"}})
		changed := map[string]string{
			"```" + format + "\n" + text + "```\n":         "Markdown code fence",
			text + "```\n":                                 "Markdown code fence",
			strings.ReplaceAll(text, "  ", "\u00a0\u00a0"): "non-breaking space",
		}
		if format == formatYAML {
			changed[strings.ReplaceAll(text, "\n  ", "\n\t")] = "indented with a tab"
		}
		for saved, want := range changed {
			if _, err := readList(saved); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, want %q", saved, err, want)
			}
		}
	}
}
