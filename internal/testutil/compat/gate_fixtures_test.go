// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/node"
)

func readFile(t *testing.T, path ...string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(path...))
	must(t, err)
	return string(data)
}

func TestFixture_StoredResponses(t *testing.T) {
	t.Parallel()
	for _, release := range sampleSince("v0.3.0") {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			testStoredResponses(t, release)
		})
	}
}

func testStoredResponses(t *testing.T, release string) {
	t.Helper()
	const owner, other = "web-key-0123456789abcdef", "batch-key-0123456789abcdef"
	dir := unpack(t, release, "responses")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, `{"id":"upstream","status":"completed","output":[],"history":%s}`,
			gjson.GetBytes(body, "input.#.content").Raw)
	}))
	defer server.Close()
	keys, err := proxy.OpenAPIKeys(filepath.Join(dir, "keys"))
	must(t, err)
	cfg := node.Config{DataDir: filepath.Join(dir, "data")}
	cfg.Gate.Listen, cfg.Gate.APIKeys, cfg.Gate.StoreResponses = "127.0.0.1:0", keys, true
	cfg.Gate.Fallback = &proxy.Fallback{Targets: []string{server.URL}}
	withLeader(t, cfg, func(n *node.Node) {
		call := func(method, path, key, body string, status int) string {
			req, err := http.NewRequestWithContext(
				t.Context(),
				method,
				"http://"+n.GateAddress()+path,
				strings.NewReader(body),
			)
			must(t, err)
			req.Header.Set("Authorization", "Bearer "+key)
			res, err := server.Client().Do(req)
			must(t, err)
			defer res.Body.Close()
			got, err := io.ReadAll(res.Body)
			if err != nil || res.StatusCode != status {
				t.Fatalf("%s %s: got %s %s (%v), want %d", method, path, res.Status, got, err, status)
			}
			return string(got)
		}
		var id string
		for _, name := range []string{"first.json", "second.json"} {
			want := readFile(t, dir, "expected", name)
			id = gjson.Get(want, "id").Str
			if got := call("GET", "/v1/responses/"+id, owner, "", http.StatusOK); got != want {
				t.Errorf("%s: got %s, want %s", name, got, want)
			}
			call("GET", "/v1/responses/"+id, other, "", http.StatusNotFound)
		}
		got := call(
			"POST",
			"/v1/responses",
			owner,
			`{"input":"third question","previous_response_id":"`+id+`"}`,
			http.StatusOK,
		)
		const want = `["first question","the answer","second question","the answer","third question"]`
		if history := gjson.Get(got, "history").Raw; history != want {
			t.Errorf("the server got the history %s, want %s", history, want)
		}
	})
}
