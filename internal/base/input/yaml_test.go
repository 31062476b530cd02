// SPDX-License-Identifier: Apache-2.0

package input

import (
	"encoding/binary"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
)

type settings struct {
	Name  string        `yaml:"name"`
	Wait  time.Duration `yaml:"wait"`
	Count int32         `yaml:"count"`
	Log   int64         `yaml:"log_bytes"`
	Body  int           `yaml:"body" input:"size"`
	On    bool          `yaml:"on_off"`
	Peers []string      `yaml:"peers,omitempty" input:"list"`
	Hook  []string      `yaml:"hook" input:"command"`
	Items []settings    `yaml:"items"`
}

func utf16LE(text string) []byte {
	var data []byte
	for _, unit := range utf16.Encode([]rune(byteOrderMark + text)) {
		data = binary.LittleEndian.AppendUint16(data, unit)
	}
	return data
}

func TestDecodeYAML(t *testing.T) {
	for text, want := range map[string]settings{
		"wait: 7d\nlog_bytes: 64MiB\nbody: 1kB":  {Wait: 168 * time.Hour, Log: 64 << 20, Body: 1000},
		"wait: 0\ncount: '3'\non_off: 'TRUE'":    {Count: 3, On: true},
		"count: 0x10\nlog_bytes: 1e3\nname: 007": {Count: 16, Log: 1000, Name: "007"},
		"peers: a:1, b:2":                        {Peers: []string{"a:1", "b:2"}},
		"peers: [a, null, b]\nname:":             {Peers: []string{"a", "b"}},
		"hook: [a, 'b c']":                       {Hook: []string{"a", "b c"}},
		"hook: a x,y && b":                       {Hook: []string{"/bin/sh", "-c", "a x,y && b"}},
		"hook: '[ -f x ]'":                       {Hook: []string{"/bin/sh", "-c", "[ -f x ]"}},
		"name: &d 1d\nwait: *d":                  {Name: "1d", Wait: 24 * time.Hour},
		"items: [&a {wait: 1d, count: 1}, {<<: *a, count: 2}]": {
			Items: []settings{{Wait: 24 * time.Hour, Count: 1}, {Wait: 24 * time.Hour, Count: 2}},
		},
		byteOrderMark + "name: a\r\n---\r\n": {Name: "a"},
		string(utf16LE("name: é\r\n")):       {Name: "é"},
	} {
		var got settings
		if err := DecodeYAML([]byte(text), &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %+v, %v, want %+v", text, got, err, want)
		}
	}
}

func TestDecodeYAML_Refuses(t *testing.T) {
	for text, want := range map[string]string{
		"name: a\nitems:\n\t- name: b":              "line 3 is indented with a tab",
		"name: a\nitem:\n  - name: b":               `line 2: top level: key "item" is not known`,
		"items: [{}, {Log-Bytes: 1}]":               `items[1]: key "Log-Bytes" is not known (did you mean log_bytes?)`,
		"wait: 30\ncount: x":                        `2h or 7d; line 2: count: invalid value "x"`,
		"name:\u00a0a\ncount: 1":                    "line 1 has a non-breaking space",
		"```yaml\nname: a\n```":                     "line 1 is a Markdown code fence",
		"count: 3000000000":                         "out of range",
		"log_bytes: 64M":                            "ambiguous",
		"hook: /bin/demote,now":                     "does not split at commas",
		`hook: '["a", "b"]'`:                        "a list inside a string",
		`hook: '[ "a" ]'`:                           "a list inside a string",
		"name: a\nname: b":                          "already defined",
		"items: &a [{items: *a}]":                   "contains itself",
		"items: [" + strings.Repeat("1,", 15) + "]": "and 5 more",
	} {
		err := DecodeYAML([]byte(text), new(settings))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%q: %v, want one line with %q", text, err, want)
		}
	}
	var first settings
	err := DecodeYAML([]byte("name: a\n---\nname: b"), &first)
	if !errors.Is(err, ErrSeveralDocuments) || first.Name != "a" {
		t.Errorf("two documents: %+v, %v", first, err)
	}
}
