// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestUpload_IsRefusedBeforeItsBodyIsRead(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		for key, requests := range map[string]int{"twice": 2, "all": 3} {
			for range requests {
				f.expect(embed, forChat, "200", "Authorization", "Bearer "+key)
			}
		}

		// The body never comes, and routing would have to wait for it.
		for key, want := range map[string]int{"": 401, "wrong": 401, "twice": 429, "all": 429} {
			visitor := gatetest.Visit(f.t, f.entry)
			visitor.Send(
				"POST /m/chat/v1/audio/transcriptions HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer " + key + "\r\n" +
					"Content-Type: " + asForm[1] + "\r\nContent-Length: 100000000\r\nExpect: 100-continue\r\n\r\n",
			)
			res, err := http.ReadResponse(visitor.Reader, nil)
			if err != nil || res.StatusCode != want {
				f.t.Errorf("the key %q got %v (%v), want %d", key, res, err, want)
			}
		}
	}, func(c *proxy.Config) { c.Routes[0].Clients = &proxy.ClientLimits{Rate: "3/day"} })
}

func TestFleet_ChunkedBodyNamesItsModel(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		request := rawRequest{method: "POST", target: "/predict", body: `{"model":"churn"}`, chunked: true}
		request.header = http.Header{"Authorization": {"Bearer all"}}
		if got := request.send(f.t, f.entry.Address); !strings.HasPrefix(got.body, "churn") {
			f.t.Errorf("got %d %s", got.status, got.body)
		}
	})
}

func TestFleet_RealtimeFindsTheModelThatHasIt(t *testing.T) {
	server := func(_, group string, w http.ResponseWriter, r *http.Request) {
		if group != "video" {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		gatetest.TakeOver(w, r)
	}
	eachEntry(t, server, func(f *fleet) {
		for _, path := range []string{"/v1/realtime?intent=transcription", "/v1/audio/speech/stream"} {
			for key, want := range map[string]int{"all": http.StatusSwitchingProtocols, "chat": http.StatusForbidden} {
				visitor := gatetest.Visit(f.t, f.entry)
				visitor.Send("GET " + path + " HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer " + key + "\r\n" +
					"Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				res, err := http.ReadResponse(visitor.Reader, nil)
				if err != nil || res.StatusCode != want {
					f.t.Errorf("%s with the key %q got %v (%v), want %d", path, key, res, err, want)
				}
			}
		}
	})
}

func TestFleet_PredictPassesUnlessAModelHasIt(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		f.expect("POST /m/video/predict", `{}`, "200 video")
		f.expect("POST /predict", `{"model":"video"}`, "403")
	})
}

func TestServer_GetsItsKeyInItsOwnHeader(t *testing.T) {
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header["X-Api-Key"], r.Header["Authorization"])
	}
	eachEntry(t, server, func(f *fleet) {
		f.expect("POST /churn", "{}", "200 [secret] []", "X-Api-Key", "all")
	}, func(c *proxy.Config) {
		c.Instances[0].Authorization = func() string { return "secret" }
		c.Instances[0].KeyHeader = func() string { return "X-Api-Key" }
	})
}

func TestServer_RedirectToItsOwnAddressBecomesAPath(t *testing.T) {
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "http://"+r.Host+"/jobs/1?a=b", http.StatusSeeOther)
	}
	eachEntry(t, server, func(f *fleet) {
		request := rawRequest{method: "POST", target: "/m/churn/jobs", header: http.Header{"Api-Key": {"all"}}}
		if got := request.send(f.t, f.entry.Address).header.Get("Location"); got != "/m/churn/jobs/1?a=b" {
			f.t.Errorf("got %q", got)
		}
	}, func(c *proxy.Config) { c.RewriteHost = true })
}

func TestServer_LearnsOfTLSThatEndsBeforeAnApplicationGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, func(_, _ string, w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Header.Get("X-Forwarded-Proto"), ".")
		}, true)
		f.expect("POST /jobs", "{}", "200 http.")
		f.expect("POST /jobs", "{}", "200 https.", "X-Forwarded-Proto", "https")
	})
}

func TestServer_WithANameOfItsOwnGetsThatName(t *testing.T) {
	for _, c := range []struct{ kind, list, want string }{
		{"openai", `[{"id":"org/tiny"}]`, "org/tiny"},
		{"openai", `[{"id":"org/tiny"},{"id":"org/large"}]`, "smol"},
		{"openai", `[{"id":"smol"}]`, "smol"},
		{"llamacpp", `[{"id":"org/tiny"}]`, "smol"},
	} {
		synctest.Test(t, func(t *testing.T) {
			server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/v1/models" {
					fmt.Fprint(w, `{"data":`+c.list+`}`)
					return
				}
				_, _ = io.Copy(w, r.Body)
			})
			w := gatetest.NewWorld(t)
			n := w.Add(
				"n1",
				server,
				gatetest.OfKind(c.kind),
				func(c *proxy.Config) { c.Routes = []proxy.Route{{Model: "smol"}} },
			)
			w.Serve(n, 7)
			if _, got := gatetest.Ask(
				t,
				n,
				"POST",
				"/v1/embeddings",
				`{"model":"smol"}`,
			); got != `{"model":"`+c.want+`"}` {
				t.Errorf("%s with %s got %s", c.kind, c.list, got)
			}
		})
	}
}
