// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestStandbys_InTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1, n2, n3 := w.Add("n1", gatetest.Tell("n1", nil)), w.Add("n2", gatetest.Tell("n2", nil)), w.Add(
			"n3",
			gatetest.Tell("n3", nil),
		)
		entry := w.Add("n4", nil, func(c *proxy.Config) { c.Routes = []proxy.Route{{Path: "/read", Standbys: true}} })
		w.Serve(n1, 7)
		w.SetStandbys("n2", "n3")
		count := func(path string) map[string]int {
			by := map[string]int{}
			for range 6 {
				_, text := gatetest.Ask(t, entry, "POST", path, "")
				by[text]++
			}
			return by
		}
		if got := count("/read/x"); got["n2 epoch= group=default "] != 3 || got["n3 epoch= group=default "] != 3 {
			t.Errorf("reads went to %v", got)
		}
		if got := count("/write"); got["n1 epoch=7 group=default "] != 6 {
			t.Errorf("others went to %v", got)
		}
		// Standbys that are not ready refuse, and the primary answers.
		for _, n := range []*gatetest.Node{n2, n3} {
			n.SetReady(false)
		}
		if got := count("/read"); got["n1 epoch=7 group=default "] != 6 {
			t.Errorf("reads without a standby went to %v", got)
		}
	})
}

// A write takes no turn of a standby, and a read takes one, whether they find a free connection or
// not.
func TestStandbys_TurnsOfReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", gatetest.Tell("n1", nil))
		w.Add("n2", gatetest.Tell("n2", nil))
		w.Add("n3", gatetest.Tell("n3", nil))
		entry := w.Add("n4", nil, func(c *proxy.Config) { c.Routes = []proxy.Route{{Path: "/read", Standbys: true}} })
		w.SetStandbys("n2", "n3")
		w.Serve(n1, 7)
		v, by := gatetest.Visit(t, entry), map[string]int{}
		for range 4 {
			for _, path := range []string{"/read", "/write"} {
				entry.Shared.Peers.Close()
				v.Send(gatetest.RawRequest("POST", path, ""))
				res, err := http.ReadResponse(v.Reader, nil)
				if err != nil {
					t.Fatal(err)
				}
				text, _ := io.ReadAll(res.Body)
				by[string(text[:2])]++
			}
		}
		if by["n1"] != 4 || by["n2"] != 2 || by["n3"] != 2 {
			t.Errorf("the requests went to %v", by)
		}
	})
}

// A standby beside the gate that is not ready gets nothing, whatever the cluster has heard of it
// last.
func TestStandbys_NotReadyHere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, free := range []int{0, 1} {
			w := gatetest.NewWorld(t)
			n1 := w.Add("n1", gatetest.Tell("n1", nil))
			n2 := w.Add("n2", gatetest.Tell("n2", nil), func(c *proxy.Config) {
				c.Routes = []proxy.Route{{Standbys: true}}
			})
			if free > 0 {
				n2.ConnectInstance(t)
			}
			w.SetStandbys("n2")
			w.Serve(n1, 7)
			if _, text := gatetest.Ask(t, n2, "POST", "/", ""); text != "n2 epoch= group=default " {
				t.Errorf("a read was answered by %s", text)
			}
			n2.SetReady(false)
			if _, text := gatetest.Ask(t, n2, "POST", "/", ""); text != "n1 epoch=7 group=default " {
				t.Errorf("a read without a standby was answered by %s", text)
			}
		}
	})
}

func TestStandbysRoute_LeavesHungStandby(t *testing.T) {
	for _, hung := range []string{"host", "server"} {
		t.Run(hung, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var arrived atomic.Bool
				w := gatetest.NewWorld(t)
				w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					_, _ = io.Copy(io.Discard, r.Body)
					arrived.Store(true)
					if hung == "host" {
						w.Hang("n1")
					}
					<-r.Context().Done()
				}), func(c *proxy.Config) {
					c.Instances[0].Status = func() serverside.InstanceStatus {
						return serverside.InstanceStatus{Failed: hung == "server" && arrived.Load()}
					}
				})
				primary := w.Add("n2", gatetest.Echo, gatetest.InferenceGroup, func(c *proxy.Config) {
					c.Routes = []proxy.Route{{Standbys: true}}
				})
				w.SetStandbys("n1")
				w.Serve(primary, 7)
				res, text := gatetest.Ask(t, primary, "POST", "/v1/embeddings", "{}")
				if res.StatusCode != http.StatusOK || !arrived.Load() {
					t.Errorf("%s: %s", res.Status, text)
				}
			})
		})
	}
}
