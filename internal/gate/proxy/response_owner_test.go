// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/responses"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// storingServer has stored resp_1, and tells every client about it, as vLLM and SGLang do.
var storingServer = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	previous := gjson.GetBytes(body, "previous_response_id").Str
	response := fmt.Sprintf(`{"id":"resp_1","previous_response_id":%q,"saw":"%s %s","output":[]}`,
		previous, r.URL.Path, previous)
	w.Header().Set("Content-Type", "application/json")
	if gjson.GetBytes(body, "stream").Bool() {
		w.Header().Set("Content-Type", "text/event-stream")
		response = `data: {"type":"response.completed","response":` + response + "}\n\n"
	}
	_, _ = io.WriteString(w, response)
})

func TestOwner_OfResponsesThatTheServerStores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 50_000
		w := gatetest.NewWorld(t)
		cluster := func(c *proxy.Config) { c.ClusterID, c.Limits.KeptBody = func() string { return "c1" }, limit }
		first, second := w.Add(
			"n1", storingServer, gatetest.WithKeys(t), cluster,
		), w.Add("n2", nil, gatetest.WithKeys(t), cluster)
		w.Serve(first, 7)
		_, text := gatetest.Ask(t, first, "POST", "/v1/responses", "{}", "X-Api-Key", "k1")
		id := gjson.Get(text, "id").Str
		if !strings.HasPrefix(id, "resp_1_") {
			t.Fatalf("the ID is not signed: %s", text)
		}
		pad := `"input":"` + strings.Repeat("x", 2*limit) + `"`
		for _, c := range []struct {
			request, body, want string
			owner, other        int
		}{
			{"GET /v1/responses/ID", "", `"id":"ID","previous_response_id":"","saw":"/v1/responses/resp_1 "`, 200, 404},
			{"DELETE /v1/responses/ID", "", `"saw":"/v1/responses/resp_1 "`, 200, 404},
			{"POST /v1/responses/ID/cancel", "", `"saw":"/v1/responses/resp_1/cancel "`, 200, 404},
			{"GET /x/../v1//responses/ID/", "", `"saw":"/v1/responses/resp_1 "`, 200, 404},
			{
				"POST /v1/responses",
				`{"previous_response_id" : "ID" }`,
				`"previous_response_id":"ID","saw":"/v1/responses resp_1"`,
				200,
				404,
			},
			{
				"POST /v1/responses",
				`{"previous_response_id":"ID","store":false}`,
				`"id":"resp_1","previous_response_id":"ID"`,
				200,
				404,
			},
			{
				"POST /v1/responses",
				`{"previous_response_id":"ID","stream":true}`,
				`"response":{"id":"ID","previous_response_id":"ID"`,
				200,
				404,
			},
			{"POST /v1/responses/input_tokens", `{"previous_response_id":"ID"}`, `input_tokens resp_1"`, 200, 404},
			{"GET /v1/responses/resp_1", "", "not found", 404, 404},
			{"POST /v1/responses", `{"previous_response_id":"resp_1"}`, "not found", 404, 404},
			{"POST /v1/responses", `{"Previous_Response_I\u0044":"resp_1"}`, "not found", 404, 404},
			{
				"POST /v1/responses",
				`{"previous_response_id":"ID","previous_response_id":"resp_1"}`,
				"more than once",
				400,
				400,
			},
			{"POST /v1/responses", `{"request_id":"resp_1"}`, "request_id", 400, 400},
			{"POST /v1/responses", `{"request_id":"resp_1","store":false}`, `"id":"resp_1",`, 200, 200},
			{"POST /v1/responses", "in an encoding that only the server knows", "JSON object", 400, 400},
			{"POST /v1/responses", `{"conversation":"c"}`, "conversation", 400, 400},
			{"POST /v1/responses", `{` + pad + `}`, `"id":"ID"`, 200, 200},
			{"POST /v1/responses", `{` + pad + `,"previous_response_id":"resp_1"}`, "kept_body", 413, 413},
			{"POST /v1/responses", `{` + pad + `,"request_id":"resp_1"}`, "kept_body", 413, 413},
		} {
			fill := strings.NewReplacer("ID", id).Replace
			method, path, _ := strings.Cut(fill(c.request), " ")
			// k2 is another key with the owner's name, and the second gate has never seen the ID.
			res, text := gatetest.Ask(t, second, method, path, fill(c.body), "X-Api-Key", "k2")
			if res.StatusCode != c.owner || !strings.Contains(text, fill(c.want)) {
				t.Errorf("the owner's %s %.80s: %d %s", c.request, c.body, res.StatusCode, text)
			}
			if res, text := gatetest.Ask(t, second, method, path, fill(c.body), "X-Api-Key",
				"k3"); res.StatusCode != c.other || c.other == 200 && strings.Contains(text, id) {
				t.Errorf("another key's %s %.80s: %d %s", c.request, c.body, res.StatusCode, text)
			}
		}
		for _, header := range []string{"Content-Encoding", "X-Body-Compressed"} {
			compressed := compress("zstd", `{"previous_response_id":"resp_1"}`)
			res, text := gatetest.Ask(t, second, "POST", "/v1/responses", compressed, "X-Api-Key", "k3", header, "zstd")
			if res.StatusCode != http.StatusNotFound {
				t.Errorf("%s: %d %s", header, res.StatusCode, text)
			}
		}
		if res, text := gatetest.Ask(
			t, second, "GET", "/v1/responses", "", "X-Api-Key", "k3", "Connection", "Upgrade", "Upgrade", "websocket",
		); res.StatusCode != http.StatusUpgradeRequired {
			t.Errorf("WebSocket: %d %s", res.StatusCode, text)
		}
	})
}

func TestOwner_NothingChangesWithNothingToProtect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		oneName := filepath.Join(t.TempDir(), "keys")
		if err := os.WriteFile(oneName, []byte("web: k1\nweb: k2\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		signed := gjson.GetBytes(responses.Signer{Secret: "c1", Key: "web"}.Response([]byte(`{"id":"resp_1"}`), true),
			"id").Str
		for name, change := range map[string]func(*proxy.Config){
			"no keys":  func(*proxy.Config) {},
			"one name": func(c *proxy.Config) { c.APIKeys, _ = proxy.OpenAPIKeys(oneName) },
			"the server stores nothing": func(c *proxy.Config) {
				gatetest.WithKeys(t)(c)
				c.Instances[0].Kind = "ollama"
			},
		} {
			w := gatetest.NewWorld(t)
			n := w.Add("n1", storingServer, change, func(c *proxy.Config) {
				c.ClusterID = func() string { return "c1" }
			})
			w.Serve(n, 7)
			ids := []string{"resp_1"}
			if name != "no keys" {
				ids = append(ids, signed) // from a time when there was
			}
			for _, id := range ids {
				_, text := gatetest.Ask(t, n, "GET", "/v1/responses/"+id, "", "X-Api-Key", "k1")
				if !strings.Contains(text, `"id":"resp_1","previous_response_id":"","saw":"/v1/responses/resp_1 "`) {
					t.Errorf("%s: GET %s: %s", name, id, text)
				}
				body := `{"request_id":"a","conversation":"b","previous_response_id":"` + id + `"}`
				if _, text := gatetest.Ask(t, n, "POST", "/v1/responses", body, "X-Api-Key",
					"k1"); !strings.Contains(text, `"id":"resp_1","previous_response_id":"resp_1"`) {
					t.Errorf("%s: POST %s: %s", name, id, text)
				}
			}
		}
	})
}

func TestOwner_AnAliasThatLooksLikeTheResponsesAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", storingServer, gatetest.WithKeys(t), func(c *proxy.Config) {
			c.Routes = []proxy.Route{{Model: "*", ServedModel: "m"}}
		})
		w.Serve(n, 7)
		res, text := gatetest.Ask(t, n, "GET", "/v1/models/a/v1/responses", "", "X-Api-Key", "k1")
		if res.StatusCode != http.StatusOK {
			t.Errorf("%s: %s", res.Status, text)
		}
	})
}
