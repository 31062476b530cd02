// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func aliasRoutes(c *proxy.Config) {
	c.Routes = []proxy.Route{
		{Model: "qwen3"},
		{Model: "gpt-*", ServedModel: "qwen3"},
		{Model: "claude", ServedModel: "qwen3"},
		{Model: "old", ServedModel: "unlisted"},
	}
}

func TestAlias_ServerGetsItsOwnName(t *testing.T) {
	server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain")
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s%s", r.URL.RawQuery, body)
	})
	gatetest.TwoSteps(t, server, func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
		const form = "--b\r\nContent-Disposition: form-data; name=\"prompt\"\r\n\r\ngpt-4\r\n--b\r\n" +
			"Content-Disposition: form-data; name=\"model\"\r\n\r\nNAME\r\n--b--\r\n"
		for _, c := range [][2]string{
			{gatetest.ChatPath, `{"z":{"model":"gpt-4"}, "model" : "NAME" ,"a":"gpt-4"}`},
			{gatetest.ChatPath, `{"x":"` + strings.Repeat("x", 1e5) + `","model":"NAME","Model":"NAME"}`},
			{"/v1/responses", `{"model":"NAME"}`},
			{"/api/show", `{"name":"NAME"}`},
			{"/v1/audio/transcriptions", form},
		} {
			kind := map[string]string{form: "multipart/form-data; boundary=b"}[c[1]]
			_, got := gatetest.Ask(
				t,
				entry,
				"POST",
				c[0],
				strings.ReplaceAll(c[1], "NAME", "gpt-4"),
				"Content-Type",
				kind,
			)
			if want := strings.ReplaceAll(c[1], "NAME", "qwen3"); got != want {
				t.Errorf("%s: the server got %.200q, want %.200q", c[0], got, want)
			}
		}
		if _, got := gatetest.Ask(t, entry, "GET", "/v1/realtime?model=gpt-4", ""); got != "model=qwen3" {
			t.Errorf("the server got the query %q", got)
		}
	}, aliasRoutes)
}

func TestAlias_ResponseHasTheClientsName(t *testing.T) {
	cases := map[string][2]string{
		"/v1/embeddings": {
			"application/json",
			`{"data":[{"model":"qwen3"}` + strings.Repeat(",0.5", 1e5) + `],"model":"NAME"}`,
		},
		gatetest.ChatPath: {
			"text/event-stream",
			`data: {"model":"NAME","choices":[{"delta":{"content":"qwen3"},"finish_reason":"stop"}]}` +
				"\n\ndata: [DONE]\n\n",
		},
		"/v1/responses": {
			"text/event-stream",
			"event: response.completed\n" + `data: {"type":"response.completed","response":{"model":"NAME"}}` + "\n\n",
		},
		"/v1/messages": {
			"text/event-stream",
			`data: {"type":"message_start","message":{"model":"NAME"}}` + "\n\n" + `data: {"type":"message_stop"}` +
				"\n\n",
		},
		"/api/chat": {
			"application/x-ndjson",
			`{"model":"NAME","done":false}` + "\n" + `{"model":"NAME","done":true}` + "\n",
		},
	}
	server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", cases[r.URL.Path][0])
		fmt.Fprint(w, strings.ReplaceAll(cases[r.URL.Path][1], "NAME", "qwen3"))
		w.(http.Flusher).Flush()
	})
	gatetest.TwoSteps(t, server, func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
		for path, c := range cases {
			_, got := gatetest.Ask(t, entry, "POST", path, `{"model":"gpt-4o-mini"}`)
			if got != strings.ReplaceAll(c[1], "NAME", "gpt-4o-mini") {
				t.Errorf("%s: ...%s", path, got[max(0, len(got)-200):])
			}
		}
	}, aliasRoutes)
}

func TestAlias_Lists(t *testing.T) {
	server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/models/") { // as vLLM and llama.cpp
			http.NotFound(w, r)
			return
		}
		fmt.Fprint(
			w,
			`{"data":[{"id":"qwen3","max_model_len":9}],"models":[{"name":"qwen3:latest","model":"qwen3:latest","size":9}]}`,
		)
	})
	gatetest.TwoSteps(t, server, func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
		for _, c := range [][3]string{
			{"/v1/models", "data.#.[id,max_model_len]", `[["qwen3",9],["claude",9],["old"]]`},
			{
				"/api/tags",
				"models.#.[name,model,size]",
				`[["qwen3:latest","qwen3:latest",9],["claude","claude",9],["old","old",0]]`,
			},
			{"/v1/models/gpt-4", "[id,max_model_len]", `["gpt-4",9]`},
			{"/v1/models/old", "id", "old"},
		} {
			res, text := gatetest.Ask(t, entry, "GET", c[0], "")
			if res.StatusCode != http.StatusOK || gjson.Get(text, c[1]).String() != c[2] {
				t.Errorf("%s: %s %s", c[0], res.Status, text)
			}
		}
	}, aliasRoutes)
}
