// SPDX-License-Identifier: Apache-2.0

package protocol

import (
	"net/http"
	"net/url"
	"testing"
)

func TestPlacement_IsAURLQuery(t *testing.T) {
	const unusual = "a&b=c d+é%;"
	for _, want := range []Placement{
		{Gate: "n1"},
		{Gate: unusual, Limit: 4, Model: unusual, Second: unusual, Conversation: unusual, WantsLoad: true},
		{Gate: "n1", Waited: true, Clients: 3},
	} {
		encoded := want.Encode(want.Gate)
		query, err := url.ParseQuery(encoded)
		if err != nil || query.Get("model") != want.Model || query.Has("waited") != want.Waited {
			t.Errorf("%q is read as %v, %v", encoded, query, err)
		}
		query.Set("later", "1")
		for _, value := range []string{encoded, query.Encode()} {
			if got := ReadPlacement(http.Header{HeaderBalance: {value}}); *got != want {
				t.Errorf("%q is %+v, want %+v", value, got, want)
			}
		}
	}
	if got := ReadPlacement(http.Header{}); got != nil {
		t.Errorf("no header is %+v", got)
	}
}
