// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/engine/kinds"
)

func TestSetBody(t *testing.T) {
	for request, want := range map[string]string{
		`/v1/chat/completions {}`:                                    "",
		`/v1/chat/completions {"stream":true,"stream":true}`:         "streams",
		`/v1/chat/completions {"metadata":{"session_params":{}}}`:    "",
		`/v1/chat/completions {"session_params":null}`:               "",
		`/v1/chat/completions {"session_params":{"id":"s"}}`:         "pinned",
		`/generate {"session_p\u0061rams":{},"session_params":null}`: "pinned",
		`/v1/completions {"kv_transfer_params":{}}`:                  "pinned",
		`/v1/completions {"ec_transfer_params":{}}`:                  "pinned",
		`/v1/completions {"bootstrap_room":7}`:                       "pinned",
		`/v2/models/m/infer {"parameters":{"sequence_id":1}}`:        "pinned",
		`/api/chat {}`:                               "streams",
		`/api/chat {"Stream":false}`:                 "",
		`/v1/responses {}`:                           "stores",
		`/v1/responses {"store":false}`:              "",
		`/v1/responses {"Store":false}`:              "stores",
		`/v1/responses {"previous_response_id":"r"}`: "pinned stores",
	} {
		path, body, _ := strings.Cut(request, " ")
		info, fields := New("POST", path, true), new(Fields)
		if info.Kept || !info.Pinned {
			t.Errorf("%s: before its body: %+v", request, info)
		}
		if err := fields.Scan([]byte(body)); err != nil {
			t.Fatal(err)
		}
		info.SetBody([]byte(body), fields, kinds.Kind{})
		got := fmt.Sprint(
			map[bool]string{true: "pinned "}[info.Pinned],
			map[bool]string{true: "streams "}[info.Streams],
			map[bool]string{true: "stores"}[info.MayStore],
		)
		if strings.TrimSpace(got) != want {
			t.Errorf("%s: %q, want %q", request, got, want)
		}
	}
}

func TestSetConversation_ReadsTheScannedFields(t *testing.T) {
	place := func(body string) Info {
		info, fields := New("POST", "/v1/chat/completions", true), new(Fields)
		for i := range len(body) {
			if err := fields.Scan([]byte(body[i : i+1])); err != nil {
				t.Fatal(err)
			}
		}
		info.SetBody([]byte(body), fields, kinds.Kind{})
		info.SetPriority(nil, []byte(body), fields, kinds.Kind{})
		info.SetConversation(nil, []byte(body), fields)
		return info
	}
	first := place(`{"messages":[{"role":"user","content":"a"}],"stop":[{"role":"user","content":"x"}]}`)
	later := place(
		`{ "priority" : -3 , "messages" : [{"role":"user","content":"a"},{"role":"assistant","content":"b"}] }`,
	)
	other := place(`{"messages":[{"role":"user","content":"b"}]}`)
	if first.Conversation != later.Conversation || first.Conversation == other.Conversation || later.Priority != -3 {
		t.Errorf("got %+v, %+v and %+v", first, later, other)
	}
}
