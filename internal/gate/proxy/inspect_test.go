// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"context"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/klauspost/compress/zstd"

	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func compress(encoding, text string) string {
	var out bytes.Buffer
	var w io.WriteCloser
	switch encoding {
	case "gzip":
		w = gzip.NewWriter(&out)
	case "deflate":
		w = zlib.NewWriter(&out)
	default:
		w, _ = zstd.NewWriter(&out, zstd.WithEncoderConcurrency(1))
	}
	_, _ = io.WriteString(w, text)
	_ = w.Close()
	return out.String()
}

func nested(depth int) string { return strings.Repeat("[", depth) + strings.Repeat("]", depth) }

// describeRequest responds with what the server got, if it got a whole request.
var describeRequest = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	if body, err := io.ReadAll(r.Body); err == nil {
		fmt.Fprintf(w, "group=%s encoding=%s bytes=%d",
			r.Header.Get(protocol.HeaderGroup), r.Header.Get("Content-Encoding")+r.Header.Get("X-Body-Compressed"),
			len(body))
	} else {
		panic(http.ErrAbortHandler)
	}
})

func TestInspect_GateAndServerAgreeOnTheModel(t *testing.T) {
	const large, limit = `{"model":"large"}`, 200_000
	pad := `"x":"` + strings.Repeat("x", 2*limit) + `"`
	part := func(model string) string {
		return "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\n" + model + "\r\n"
	}
	const form, encoding = "Content-Type:multipart/form-data; boundary=b", "Content-Encoding:"
	//nolint:thelper // the body of the test
	gatetest.TwoSteps(t, describeRequest, func(t *testing.T, _, entry *gatetest.Node) {
		entry.Gate.SetFreeDisk(func() int64 { return 1 << 40 })
		for name, c := range map[string]struct{ header, body, want string }{
			"gzip": {encoding + "gzip", compress("gzip", large), "200 group=b encoding= bytes=17"},
			"deflate": {
				encoding + "deflate", compress("deflate", large), "200 group=b encoding= bytes=17",
			},
			"zstd":             {encoding + "ZSTD", compress("zstd", large), "200 group=b encoding= bytes=17"},
			"unknown encoding": {encoding + "br", "????", "415 Content-Encoding"},
			"SGLang's header": {
				"X-Body-Compressed:zstd", compress("zstd", large), "200 group=b encoding= bytes=17",
			},
			"empty content":    {encoding + "gzip", compress("gzip", ""), "400 is empty"},
			"a character set":  {encoding + "UTF-8", `{"model":"large",` + pad + `}`, "200 group=b"},
			"plainly JSON":     {encoding + "br", large, "200 group=b encoding= bytes=17"},
			"not what it says": {encoding + "gzip", "????", "400 does not match"},
			"truncated gzip":   {encoding + "gzip", compress("gzip", large)[:20], "400 does not match"},
			"decompression bomb": {
				encoding + "gzip",
				compress("gzip", strings.Repeat(" ", 100*limit)),
				"413 200000 bytes",
			},
			"twice, compressed": {
				encoding + "gzip",
				compress("gzip", `{"model":"small","model":"large"}`),
				"400 more than once",
			},
			"twice":                  {"", `{"model":"small","model":"large"}`, "400 more than once"},
			"twice, escaped":         {"", `{"model":"small","mod\u0065l":"large"}`, "400 more than once"},
			"twice, in another case": {"", `{"model":"small","Model":"large"}`, "400 more than once"},
			"twice, past the buffer": {"", `{"model":"small",` + pad + `,"model":"large"}`, "400 more than once"},
			"twice, in a form":       {form, part("small") + part("large") + "--b--\r\n", "400 more than once"},
			"JSON labeled as a form": {form, large, "400 starts as JSON"},
			"twice the same":         {"", `{"model":"large","model":"large"}`, "200 group=b"},
			"in another case":        {"", `{"Model":"large"}`, "200 group=b"},
			"in a nested object":     {"", `{"x":{"model":"small"},"model":"large"}`, "200 group=b"},
			"byte order mark":        {"", "\uFEFF" + large, "200 group=b"},
			"UTF-16":                 {"", strings.Join(strings.Split(large, ""), "\x00") + "\x00", "400 UTF-8"},
			"larger than the buffer": {"", `{"model":"large",` + pad + `}`, "200 group=b encoding= bytes=400024"},
			"model past the buffer":  {"", `{` + pad + `,"model":"large"}`, "200 group=b encoding= bytes=400024"},
			"deep":                   {"", `{"model":"large","x":` + nested(jsonscan.MaxDepth-1) + `}`, "200 group=b"},
			"too deep":               {"", `{"model":"large","x":` + nested(jsonscan.MaxDepth) + `}`, "400 500 levels"},
			"too deep, late": {
				"",
				`{"model":"large",` + pad + `,"y":` + nested(jsonscan.MaxDepth) + `}`,
				"400 500 levels",
			},
		} {
			status, want, _ := strings.Cut(c.want, " ")
			var header []string
			if c.header != "" {
				header = strings.SplitN(c.header, ":", 2)
			}
			res, text := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, c.body, header...)
			if fmt.Sprint(res.StatusCode) != status || !strings.Contains(text, want) {
				t.Errorf("%s: %d %s, want %s", name, res.StatusCode, text, c.want)
			}
		}
		res, text := gatetest.Ask(t, entry, "GET", "/v1/realtime?model=small&model=large", "")
		if res.StatusCode != http.StatusBadRequest {
			t.Errorf("twice in a query: %d %s", res.StatusCode, text)
		}
	}, func(c *proxy.Config) {
		c.Routes, c.Limits.KeptBody = []proxy.Route{
			{Model: "small", Group: "default"},
			{Model: "large", Group: "b"},
		}, limit
		c.Group = "default"
		for _, in := range c.Instances {
			in.Group = "b"
			c.Instances = append(c.Instances, in)
		}
	})
}

func TestInspect_UnreadableBodyGoesToThePrimaryUnchanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := gatetest.NewPool(t, proxy.BalanceSpread, func(_ string, w http.ResponseWriter, r *http.Request) {
			describeRequest(w, r)
		})
		res, text := gatetest.Ask(t, nodes[1], "POST", gatetest.ChatPath, "????", "Content-Encoding", "br")
		if want := "group=default encoding=br bytes=4"; text != want || res.Header.Get(protocol.HeaderEpoch) != "7" {
			t.Errorf("%q with headers %v, want %q from the primary", text, res.Header, want)
		}
	})
}

func TestInspect_BodyLimitAppliesToTheContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", describeRequest, gatetest.InferenceGroup, func(c *proxy.Config) {
			c.Clients = &proxy.ClientLimits{BodyBytes: 1000}
		})
		w.Serve(n, 7)
		res, text := gatetest.Ask(
			t,
			n,
			"POST",
			gatetest.ChatPath,
			compress("gzip", strings.Repeat(" ", 1001)),
			"Content-Encoding",
			"gzip",
		)
		if res.StatusCode != http.StatusRequestEntityTooLarge {
			t.Errorf("%d %s", res.StatusCode, text)
		}
	})
}

func TestInspect_SessionRequestsAreNotBalanced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := gatetest.NewPool(t, proxy.BalanceSpread, nil)
		for _, path := range []string{"/generate", gatetest.ChatPath} {
			for i := range 10 {
				res, _ := gatetest.Ask(
					t,
					nodes[1],
					"POST",
					path,
					fmt.Sprintf(
						`{"text":"t%d","messages":[{"role":"user","content":"t%[1]d"}],"session_params":{"id":"s1"}}`,
						i,
					),
				)
				if res.Header.Get(protocol.HeaderEpoch) != "7" {
					t.Fatalf("%s went to %s, not to the primary", path, res.Header.Get(protocol.HeaderServer))
				}
			}
		}
	})
}

// A server's event or another gate's request can be as deep as a client's request.
func TestInspect_DeepJSONFromServersAndPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		deep := `{"choices":` + nested(400_000) + `}`
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			gatetest.Respond(w, r, "text/event-stream", "data: "+deep+"\n\n"+gatetest.LastChunks)
		}), gatetest.InferenceGroup)
		w.Serve(n, 7)
		for name, header := range map[string][]string{
			"client": nil,
			"peer": {
				protocol.HeaderPass, n.Gate.Pass(), protocol.HeaderGroup, "default", protocol.HeaderEpoch, "7",
				protocol.HeaderWarm, "1",
			},
		} {
			body := map[string]string{"client": "{}", "peer": `{"messages":` + nested(8e6) + `}`}[name]
			res, text := gatetest.Ask(t, n, "POST", gatetest.ChatPath, body, header...)
			if res.StatusCode != http.StatusOK || !strings.Contains(text, deep) {
				t.Errorf("%s: %d %.200s", name, res.StatusCode, text)
			}
		}
	})
}

func TestKeptBytes_BoundHeldRequests(t *testing.T) {
	// This uses real sockets, because the buffers of the in-memory network would be on the heap.
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	for name, routes := range map[string][]proxy.Route{"plain": nil, "by model": {{Model: "m"}}} {
		t.Run(name, func(t *testing.T) {
			const budget, n = 4 << 20, 60
			entry := gatetest.NewWorld(t).Add("n1", nil, func(c *proxy.Config) {
				c.Limits.KeptBytes, c.Limits.KeptBody, c.Routes = budget, 3<<20, routes
			})
			large := `{"model":"m","x":"` + strings.Repeat("x", 5<<19) + `"}`
			before := heap()
			var clients sync.WaitGroup
			defer clients.Wait()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			for i := range int64(n + 1) {
				body := map[bool]string{true: large, false: `{"model":"m"}`}[i < n]
				req, _ := http.NewRequestWithContext(
					ctx,
					"POST",
					"http://"+entry.Address+gatetest.ChatPath,
					strings.NewReader(body),
				)
				c := gatetest.Browser(t)
				clients.Go(func() {
					if res, err := c.Do(req); err == nil {
						res.Body.Close()
						t.Errorf("request %d of %d bytes was not held: %s", i, len(body), res.Status)
					}
				})
				gatetest.Until(t, gatetest.Equals("held requests", entry.Held, i+1))
			}
			if grown := heap() - before; grown > 5*budget {
				t.Errorf("the heap grew by %d MiB", grown>>20)
			}
		})
	}
}

func TestProtect_StoredResponsesAreNoException(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Tell("n1", nil), gatetest.WithStore(t), func(c *proxy.Config) {
			c.Protect, c.DenyPaths = true, []string{"DELETE:/v1/responses/*"}
		})
		w.Serve(n, 7)
		for request, want := range map[string]int{
			"DELETE /v1/responses/x":      403,
			"DELETE /v1/responses/x/":     403,
			"DELETE /v1//responses/x":     403,
			"DELETE /responses/x":         403,
			"DELETE /v1/responses/x%3B":   403,
			"POST /sleep/../v1/responses": 403,
			"GET /v1/responses/x":         404,
			"GET /responses/x":            404,
		} {
			method, path, _ := strings.Cut(request, " ")
			res, text := gatetest.Ask(t, n, method, path, map[string]string{"POST": `{"store":false}`}[method])
			if res.StatusCode != want {
				t.Errorf("%s: %d %.160s, want %d", request, res.StatusCode, text, want)
			}
		}
	})
}

func TestStoredResponses_CopiesCountAgainstTheBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const budget = 1 << 20
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			gatetest.Respond(w, r, "application/json", `{"output":[]}`)
		}),
			gatetest.WithStore(t), func(c *proxy.Config) { c.Limits.KeptBytes = budget })
		w.Serve(n, 7)
		for _, c := range []struct{ others, size, want int64 }{
			{0, budget / 6, 200},
			{0, budget / 4, 413},
			{0, budget * 2 / 9, 413},
			{budget / 2, budget / 6, 503},
			{budget, budget / 6, 503},
			{budget, 1000, 200},
		} {
			n.Shared.Kept.Add(c.others)
			res, text := gatetest.Ask(t, n, "POST", "/v1/responses",
				`{"store":false,"input":"`+strings.Repeat("x", int(c.size))+`"}`)
			n.Shared.Kept.Add(-c.others)
			if int64(res.StatusCode) != c.want {
				t.Errorf("%+v: %d %s", c, res.StatusCode, text)
			}
			gatetest.Until(t, gatetest.Equals("kept bytes", n.Shared.Kept.Load, 0))
		}
	})
}
