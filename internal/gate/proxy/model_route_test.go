// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestRoute_ByModel(t *testing.T) {
	server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprintf(w, `{"group":%q,"bytes":%d,"data":[{"id":"qwen-%[3]s"}],"models":[{"name":"qwen-%[3]s"}]}`,
			r.Header.Get(protocol.HeaderGroup), n, r.Header.Get(protocol.HeaderGroup))
	})
	gatetest.TwoSteps(t, server, func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
		const form = "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nqwen\r\n--b--\r\n"
		for _, c := range []struct {
			request, body, field, want string
			status                     int
		}{
			{"POST /api/chat", `{"model":"llama:latest"}`, "group", "default", 200},
			{
				"POST " + gatetest.ChatPath,
				`{"x":"` + strings.Repeat("x", 1e5) + `","model":"qwen3"}`,
				"[group,bytes]",
				`["other",100024]`,
				200,
			},
			{"POST /v1/audio/transcriptions", form, "group", "other", 200},
			{"GET /v1/models/qwen3", "", "group", "other", 200},
			{"POST " + gatetest.ChatPath, `{}`, "group", "default", 200},
			{"POST /sleep", `{}`, "code", "403", 403},
			{"POST " + gatetest.ChatPath, `{"model":"gpt"}`, "error.code", "model_not_found", 404},
			{"POST /v1/messages", `{"model":"gpt"}`, "error.type", "not_found_error", 404},
			{"GET /v1/models", "", "data.#.id", `["qwen-other","llama"]`, 200},
			{"GET /api/tags", "", "models.#.name", `["qwen-other","llama"]`, 200},
		} {
			method, path, _ := strings.Cut(c.request, " ")
			res, text := gatetest.Ask(t, entry, method, path, c.body, "Content-Type",
				map[string]string{form: "multipart/form-data; boundary=b"}[c.body])
			if res.StatusCode != c.status || gjson.Get(text, c.field).String() != c.want {
				t.Errorf("%s %.30s: %d %s", c.request, c.body, res.StatusCode, text)
			}
		}
	}, func(c *proxy.Config) {
		c.Routes = []proxy.Route{{Model: "qwen*", Group: "other"}, {Model: "llama", Protect: true}}
		for _, in := range c.Instances {
			in.Group = "other"
			c.Instances = append(c.Instances, in)
		}
	})
}

func TestModelRoute_OtherInferenceEndpoints(t *testing.T) {
	//nolint:thelper // the body of the test
	gatetest.TwoSteps(t, gatetest.Echo, func(t *testing.T, _, entry *gatetest.Node) {
		for path, unknown := range map[string]int{
			"/v1/images/generations": 404,
			"/v1/moderations":        404,
			"/invocations":           404,
			"/v1/realtime":           404,
			"/api/pull":              200,
		} {
			for model, want := range map[string]int{"llama": 200, "other": unknown} {
				method, target, body := "POST", path, `{"model":"`+model+`"}`
				if path == "/v1/realtime" {
					method, target, body = "GET", path+"?model="+model, ""
				}
				res, text := gatetest.Ask(t, entry, method, target, body, "Content-Type", "application/json")
				if res.StatusCode != want {
					t.Errorf("%s for %s: %s %s", path, model, res.Status, text)
				}
			}
		}
	}, func(c *proxy.Config) { c.Routes = []proxy.Route{{Model: "llama"}} })
}
