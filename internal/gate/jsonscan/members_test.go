// SPDX-License-Identifier: Apache-2.0

package jsonscan

import (
	"slices"
	"testing"

	"github.com/tidwall/gjson"
)

func FuzzMembers_AgreesWithGJSON(f *testing.F) {
	for _, seed := range []string{
		`{}`,
		`[ ]`,
		`"a"`,
		`{"a" : [1,{"b":"]"}] ,"\u0063":"x\\","d":"\",","e":null}`,
		`[1, "a:", {"b":[]}]`,
		`{"a":"`,
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var got, want []string
		root := gjson.Parse(text)
		for name, value := range Members(root.Raw) {
			got = append(got, name, value)
		}
		for name, value := range root.ForEach {
			if root.Type == gjson.JSON {
				want = append(want, name.Str, value.Raw)
			}
		}
		if Valid(text) && !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
