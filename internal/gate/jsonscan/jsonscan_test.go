// SPDX-License-Identifier: Apache-2.0

package jsonscan

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func nested(depth int) string { return strings.Repeat("[", depth) + strings.Repeat("]", depth) }

func TestValid(t *testing.T) {
	for name, c := range map[string]struct {
		text string
		want bool
	}{
		"at the limit":            {nested(MaxDepth), true},
		"above the limit":         {nested(MaxDepth + 1), false},
		"would end the process":   {nested(8e6), false},
		"objects":                 {strings.Repeat(`{"a":`, MaxDepth+1) + "1" + strings.Repeat("}", MaxDepth+1), false},
		"brackets in a string":    {`["\"` + strings.Repeat("[", 2*MaxDepth) + `"]`, true},
		"after an escaped escape": {`["\\",` + nested(MaxDepth) + `]`, false},
		"wide, not deep":          {"[" + strings.Repeat("[],", 2*MaxDepth) + "[]]", true},
		"malformed":               {`{"a":}`, false},
	} {
		if got := Valid(c.text); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// FuzzScanner compares the fields with gjson's, wherever the document is split.
func FuzzScanner(f *testing.F) {
	for _, seed := range []string{
		`{:"a":.}`,
		`{}`,
		`[{"a":1}]`,
		`"a"`,
		` { "a" : 1 , "b":{"a":[1,"]}"]},"c\"":"\\","a":"\\\",:" } `,
		`{"a":[[1.25, -2.5, 3e7, 4.125],[12345678,123456789,1234567890]],"b":[1234567890123,"],", 1234567890123]}`,
		`{"a":"` + strings.Repeat(`\\`, 9) + `","":null}`,
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var want []string
		root := View([]byte(text))
		comparable := Valid(text) && len(text) < MaxToken
		for name, value := range root.ForEach {
			if root.IsObject() {
				want = append(want, fmt.Sprint(name.Raw, "=", value.Raw))
			}
		}
		for size := 1; size <= min(len(text), 64); size++ {
			var got []string
			s := Scanner{OnField: func(f Field) error {
				if !strings.HasPrefix(text[f.Offset:], string(f.Value)) {
					t.Errorf("%s is not at offset %d", f.Value, f.Offset)
				}
				got = append(got, fmt.Sprintf("%s=%s", f.Name, f.Value))
				return nil
			}}
			for part := range slices.Chunk([]byte(text), size) {
				if s.Scan(part) != nil {
					break
				}
			}
			if comparable && !slices.Equal(got, want) {
				t.Fatalf("in parts of %d: %q, want %q", size, got, want)
			}
		}
	})
}

// Python's parser accepts these values, so a server acts on the fields after them.
func TestScanner_ReadsPastNumbersThatAreNotJSON(t *testing.T) {
	var got []string
	s := Scanner{OnField: func(f Field) error {
		got = append(got, fmt.Sprintf("%s=%s", f.Name, f.Value))
		return nil
	}}
	err := s.Scan([]byte(`{"a":NaN,"b":[-Infinity],"model":"m"}`))
	if want := []string{`"a"=NaN`, `"b"=[-Infinity]`, `"model"="m"`}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

func TestSkipNumbers_StopsBeforeEachDelimiter(t *testing.T) {
	const numbers = "-0.125, 1024, +33.5, 7, 6.000001, 0.5,0.25,0.125,-987654321"
	if got := skipNumbers([]byte(numbers)); got != len(numbers)/8*8 {
		t.Errorf("it skips %d bytes of %d", got, len(numbers))
	}
	for _, delimiter := range []byte("\"[]{}\x00") {
		for at := range len(numbers) {
			text := []byte(numbers)
			text[at] = delimiter
			if got := skipNumbers(text); got > at {
				t.Errorf("it skips %d bytes of %q", got, text)
			}
		}
	}
}
