// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

func TestRenamedDocument_InParts(t *testing.T) {
	for _, pad := range []int{0, 4090, 10000} {
		text := `{"a":"` + strings.Repeat("x", pad) + `","model":"NAME","b":"` + strings.Repeat("y", pad) + `"}`
		src := io.NopCloser(iotest.OneByteReader(strings.NewReader(text)))
		got, err := io.ReadAll(newRenamedDocument(src, []byte(`"a longer name"`)))
		if err != nil || string(got) != strings.Replace(text, "NAME", "a longer name", 1) {
			t.Errorf("with %d bytes around the model: %d bytes, %v", pad, len(got), err)
		}
	}
}
