// SPDX-License-Identifier: Apache-2.0

package evidence

import "testing"

func TestHasVoidVector(t *testing.T) {
	for document, want := range map[string]bool{
		`{"data":[{"embedding":[0.0,-0.0,0]}]}`:   true,
		`{"data":[{"embedding":[null,null]}]}`:    true,
		`{"data":[{"embedding":[NaN,NaN]}]}`:      true,
		`{"data":[{"embedding":"AAAAAAAAAAA="}]}`: true,
		`{"data":[{"embedding":"AADAfwAAwH8="}]}`: true, // NaN
		`{"embeddings":[[0,0]]}`:                  true,
		`{"embedding":[0,0]}`:                     true,
		`[{"index":0,"embedding":[[null,null]]}]`: true,
		`[[0,0]]`:                                   true,
		`{"data":[{"embedding":[0,0,0.5]}]}`:        false,
		`{"data":[{"embedding":"AAAAAAAAgD8="}]}`:   false, // 0 and 1
		`{"data":[{"embedding":"AAAAAAAA, text"}]}`: false,
		`{"data":[{"embedding":[]}]}`:               false,
		`{"embeddings":[]}`:                         false,
		`[[{"index":3,"value":0.5}]]`:               false,
		`{"data":[{"embedding":[0,0.5,0.`:           false,
		`{"error":"no"}`:                            false,
	} {
		if got := HasVoidVector([]byte(document)); got != want {
			t.Errorf("%s: got %v", document, got)
		}
	}
}
