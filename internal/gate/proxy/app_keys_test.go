// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const embed, forChat = "POST /v1/embeddings", `{"model":"chat"}`

// cutsTwice breaks each stream after each of its first two words. The rest takes 3 s.
func cutsTwice(_, _ string, w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	if r.URL.Path != gatetest.TextPath {
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	if strings.Count(string(body), "early") < 2 {
		fmt.Fprint(w, `data: {"choices":[{"text":" early"}]}`+"\n\n")
		w.(http.Flusher).Flush()
		return
	}
	for range 3 {
		fmt.Fprint(w, `data: {"choices":[{"text":" more"}]}`+"\n\n")
		w.(http.Flusher).Flush()
		wait.Elapse(time.Second)
	}
	fmt.Fprint(w, `data: {"choices":[{"text":" last","finish_reason":"stop"}]}`+"\n\ndata: [DONE]\n\n")
}

func limitRoutes(c *proxy.Config) {
	for i := range c.Routes {
		c.Routes[i].Clients = &proxy.ClientLimits{Rate: "2/day"}
	}
}

func TestLimits_ResumedStreamsCountOnce(t *testing.T) {
	for key, change := range map[string][]func(*proxy.Config){"twice": nil, "pair": nil, "all": {limitRoutes}} {
		eachEntry(t, cutsTwice, func(f *fleet) {
			results := make([]string, 8)
			var clients sync.WaitGroup
			for i := range results {
				clients.Go(func() {
					// The first key is invalid, and differs in each request.
					body := fmt.Sprintf(`{"model":"chat","stream":true,"max_tokens":99,"prompt":"%d"}`, i)
					_, results[i], _ = gatetest.TryAsk(f.t, f.entry, "POST", gatetest.TextPath, body,
						"Authorization", fmt.Sprint("Bearer ", i), "Api-Key", key)
				})
			}
			clients.Wait()
			all := strings.Join(results, "")
			if strings.Count(all, " early") != 4 || strings.Count(all, " last") != 2 {
				f.t.Errorf("key %s: want two whole streams and no other, got\n%s", key, all)
			}
		}, change...)
	}
}

func TestLimits_ClientsCannotClaimAdmission(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		f.expect(embed, forChat, "200", "Authorization", "Bearer twice")
		f.expect(embed, forChat, "200", "Authorization", "Bearer twice-too")
		if f.app != nil {
			f.follow() // a new table keeps the counts
		}
		f.expect(embed, forChat, "429", "Authorization", "Bearer twice", protocol.HeaderCounted, protocol.CountedKey)
		f.expect(embed, forChat, "401", "Authorization", "", protocol.HeaderKeyName, "twice")
	})
}

func TestLimits_ApplicationGatesHaveACeiling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, tellGroup, false)
		f.entry = f.nodes[0]
		headers := []string{
			"Authorization", "Bearer twice",
			protocol.HeaderPass, protocol.AppPass(f.entry.Gate.Pass(), "laptop", time.Now().Add(time.Hour).Unix()),
			protocol.HeaderEpoch, "7",
			protocol.HeaderCounted, protocol.CountedKey,
		}
		for range 2 * 16 {
			f.expect(embed, forChat, "200", headers...)
		}
		f.expect(embed, forChat, "503", headers...)

		// The host's own port counts for itself.
		f.expect(embed, forChat, "200", "Authorization", "Bearer twice")
	})
}

func TestKeys_RequestWithoutModelGoesToTheKeysGroup(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		f.expect(embed, `{}`, "200 video", "Authorization", "Bearer video")
	})
}

func TestLimits_JobSearchCountsOnce(t *testing.T) {
	server := func(_, group string, w http.ResponseWriter, _ *http.Request) {
		if group != "video" {
			w.WriteHeader(http.StatusNotFound)
		}
	}
	eachEntry(t, server, func(f *fleet) {
		for _, want := range []string{"200", "200", "429"} {
			f.expect("GET /v1/videos/1", "", want, "Authorization", "Bearer twice")
		}
	})
}

func TestLimits_NewKeyWaitsForAMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const holdTime = 5 * time.Second
		f := startFleet(t, tellGroup, true, func(c *proxy.Config) { c.Limits.HoldTime = holdTime })
		closed := gatetest.Listen(t)
		_ = closed.Close()
		reachable := f.nodes
		f.nodes = nil
		for _, node := range reachable {
			f.nodes = append(f.nodes, &gatetest.Node{ID: node.ID, Gate: node.Gate, Address: closed.Addr().String()})
		}
		f.follow()

		began := time.Now()
		f.expect(embed, forChat, "503", "Authorization", "Bearer twice")
		if waited := time.Since(began); waited < holdTime || waited >= 2*holdTime {
			t.Errorf("it waited for %v, want one hold time", waited)
		}

		// The refused request has not used the key's rate.
		f.nodes = reachable
		f.follow()
		for _, want := range []string{"200", "200", "429"} {
			f.expect(embed, forChat, want, "Authorization", "Bearer twice")
		}
	})
}
