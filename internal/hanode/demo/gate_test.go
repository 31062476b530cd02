// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestReadInOrder(t *testing.T) {
	token := func(index, epoch int) string {
		return fmt.Sprintf(`data: {"choices":[{"delta":{"content":"a"}}],"ha":{"index":%d,"epoch":%d}}`+"\n\n",
			index, epoch)
	}
	const done = "data: [DONE]\n\n"
	for body, want := range map[string]string{
		token(0, 1) + token(1, 2) + done:                         "<nil>",
		token(0, 1) + token(1, 1) + done:                         "no token came from the next primary",
		token(0, 1) + token(0, 2) + done:                         "the next token has number 0",
		token(0, 1) + token(2, 2) + done:                         "the next token has number 2",
		token(0, 1) + token(1, 2):                                "unexpected EOF",
		token(0, 1) + `data: {"error":{"message":"no primary"}}`: "no primary",
	} {
		s := newStream(&cluster{timeline: &timeline{out: io.Discard}})
		if got := fmt.Sprint(s.readInOrder(strings.NewReader(body), func(int) {})); got != want {
			t.Errorf("%s\ngot %s, want %s", body, got, want)
		}
	}
}
