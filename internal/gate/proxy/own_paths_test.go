// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// withKinds makes chat and video inference engines, and the others programs of one's own.
func withKinds(c *proxy.Config) {
	c.Kind = func(group string) string {
		if group == "chat" || group == "video" {
			return "sglang"
		}
		return "http"
	}
}

func TestOwnServer_GetsWhatItsGroupLists(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		const advice = `403 {"code":403,"error":"group \"fraud\": this gate passes only inference requests and ` +
			`listed paths: add 'paths: [\"POST:/generate\"]'`
		f.expect("POST /generate", `{"model":"fraud"}`, advice)
		for _, request := range []string{"POST /m/fraud/score", "GET /m/fraud/info", "GET /m/fraud/load"} {
			f.expect(request, "", "403")
		}
		if seen := f.takeSeen(); len(seen) > 0 {
			f.t.Errorf("unlisted requests have reached %v", seen)
		}

		f.expect("POST /m/fraud/predict", `{}`, "200 fraud")
		f.expect("POST /m/fraud/open", `{}`, "200 fraud")
		f.expect("GET /m/fraud/health", "", "200")
		f.expect("POST /v1/chat/completions", `{"model":"fraud"}`, "200 fraud")
		f.expect("POST /generate", `{"model":"chat"}`, "200 chat")
	}, withKinds)
}

func TestOwnServer_RepeatsOnlyWhatIsStateless(t *testing.T) {
	fails := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(http.StatusInternalServerError)
	}
	listsNothing := func(c *proxy.Config) { c.Groups["churn"] = proxy.GroupPaths{} }
	eachEntry(t, fails, func(f *fleet) {
		for _, request := range []string{
			"POST /m/churn/generate", "PUT /m/churn/generate", "POST /m/fraud/v1/chat/completions",
		} {
			f.expect(request, `{}`, "500")
			if seen := f.takeSeen(); len(seen) != 1 {
				f.t.Errorf("%s went to %v, want one server", request, seen)
			}
		}
		f.expect("POST /m/fraud/predict", `{}`, "500")
		f.expectServers("the stateless request", 2)
	}, withKinds, listsNothing)
}

func TestWildcard_LeavesStandardPathsToOtherModels(t *testing.T) {
	for _, first := range []string{"chat", "fraud"} {
		wildcard := func(c *proxy.Config) {
			c.Group = first
			c.Groups["fraud"] = proxy.GroupPaths{Paths: []string{"/**"}}
			c.Groups["churn"] = proxy.GroupPaths{Paths: []string{"/v2/models/*/infer"}}
		}
		eachEntry(t, tellGroup, func(f *fleet) {
			f.expect("POST /v1/chat/completions", `{}`, "200 chat")
			f.expect("POST /tokenize", `{}`, "200 chat")
			f.expect("GET /ready", "", "200 chat")
			f.expect("POST /v1/chat/completions", `{"model":"chta"}`, "404")
			f.expect("POST /m/chta/v1/chat/completions", `{}`, "404")

			f.expect("POST /v1/chat/completions", `{"model":"fraud"}`, "200 fraud")
			f.expect("POST /m/fraud/tokenize", `{"model":"any"}`, "200 fraud")
			f.expect("POST /detect", `{"model":"any"}`, "200 fraud")
			f.expect("GET /index.html", "", "200 fraud")
			f.expect("POST /v2/models/resnet/infer", `{}`, "200 churn")
		}, withKinds, wildcard)
	}
}

func TestFleet_AMissingStoredResponseGets404AtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lacksIt := func(_, _ string, w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNotFound) }
		f := startFleet(t, lacksIt, true, gatetest.WithStore(t), func(c *proxy.Config) {
			c.StoreResponses = false
			c.Routes[2].StoreResponses = true
		})

		began := time.Now()
		f.expect("GET /v1/responses/resp_hagone", "", "404")
		f.expect("DELETE /v1/responses/resp_hagone", "", "404")
		f.expect("GET /v1/responses/resp_ofaserver", "", "404")
		if waited := time.Since(began); waited >= time.Second {
			t.Errorf("the requests took %v", waited)
		}
	})
}

func TestBaseURL_IsInEveryHeaderWithAPath(t *testing.T) {
	const gate = "http://" + publicHost
	headers := [][3]string{ // the name, what the server sends, and what the client gets
		{"Content-Location", "/a?b=/c", "/m/churn/a?b=/c"},
		{"Operation-Location", gate + "/a", gate + "/m/churn/a"},
		{"Hx-Redirect", "/m/churn/a", "/m/churn/a"},
		{
			"Link", `</a>; rel="next", <https://x.example/b>, <` + gate + `/c>`,
			`</m/churn/a>; rel="next", <https://x.example/b>, <` + gate + `/m/churn/c>`,
		},
		{"Refresh", "5; URL='/a'", "5; URL='/m/churn/a'"},
		{
			"Www-Authenticate",
			`Bearer resource_metadata="` + gate + `/a"`,
			`Bearer resource_metadata="` + gate + `/m/churn/a"`,
		},
		{"X-Poll", "/jobs/1", "/m/churn/jobs/1"},
		{"X-Result", gate + "/a", gate + "/m/churn/a"},
		{"X-Status-Url", "{server}/a", "/m/churn/a"},
		{"X-Checksum", "/9j/4A==", "/9j/4A=="},
		{"X-Accel-Redirect", "/a", "/a"},
		{"Access-Control-Allow-Origin", gate, gate},
	}
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		own := fmt.Sprint("http://", r.Context().Value(http.LocalAddrContextKey))
		for _, header := range headers {
			w.Header().Set(header[0], strings.ReplaceAll(header[1], "{server}", own))
		}
	}
	eachEntry(t, server, func(f *fleet) {
		request := rawRequest{method: "POST", target: "/m/churn/jobs", header: http.Header{"X-Api-Key": {"all"}}}
		got := request.send(f.t, f.entry.Address).header
		for _, header := range headers {
			if got.Get(header[0]) != header[2] {
				f.t.Errorf("%s is %q, want %q", header[0], got.Get(header[0]), header[2])
			}
		}
	})
}
