// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// A client that has left gets no answer, and its request is not made again.
func TestForward_ClientHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if calls.Add(1) > 1 {
				<-r.Context().Done()
			}
		}))
		w.Serve(n, 7)
		v := gatetest.VisitAgain(t, n)
		v.Send(gatetest.RawRequest("POST", "/", ""))
		gatetest.Until(t, func() error {
			if calls.Load() < 2 {
				return fmt.Errorf("the instance has not got it")
			}
			return nil
		})
		_ = v.Conn.Close()
		gatetest.Until(t, func() error {
			if n := n.Requests(); n > 0 {
				return fmt.Errorf("%d requests are under way", n)
			}
			return nil
		})
		n.Stop() // all is counted then
		got := n.Figures()["hastate_gate_requests_total"]
		if !strings.Contains(got, `value:"499"`) || calls.Load() != 2 {
			t.Errorf("%s, the instance has got %d requests", got, calls.Load())
		}
	})
}

// A free connection to a gate is older than what is known of that now.
func TestForward_ChangedPeer(t *testing.T) {
	for name, peer := range map[string]routing.Peer{
		"unknown":  {},
		"with TLS": {Address: "127.0.0.1:1", Certificate: "a"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int64
				w := gatetest.NewWorld(t)
				primary, entry := w.Add("n1", gatetest.Tell("n1", &calls)), w.Add("n2", nil)
				entry.ConnectPeer(t, "n1")
				w.SetPeers(map[string]routing.Peer{"n1": peer})
				w.Serve(primary, 7)
				v := gatetest.Visit(t, entry)
				v.Send(gatetest.RawRequest("POST", "/", ""))
				gatetest.Until(t, func() error {
					if entry.Held() == 0 && calls.Load() == 0 {
						return fmt.Errorf("it does not wait")
					}
					return nil
				})
				if calls.Load() > 0 {
					t.Error("the old connection was used")
				}
				w.SetPeers(nil)
				w.Notify()
				v.Receives("POST", "n1 epoch=7 group=default ")
			})
		})
	}
}

// After nodes exchange addresses, a pooled connection may lead to the gate of another node.
func TestPeer_WrongGateIsRedialed(t *testing.T) {
	for _, c := range []struct {
		kind string
		size int
	}{{"text/plain", 1}, {"text/plain", buffer.SmallBody + 1}, {"application/grpc", 5}} {
		for _, keepsConnection := range []bool{false, true} {
			t.Run(fmt.Sprint(c, keepsConnection), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					// This is how a member refuses the pass of an application gate.
					refusing := gatetest.NewUnstartedServer(
						t,
						http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
							_, _ = io.Copy(io.Discard, r.Body)
							protocol.Refuse(protocol.RefusedPass, "node n3 has restarted").Write(w)
						}),
					)
					refusing.Config.Protocols = new(http.Protocols)
					refusing.Config.Protocols.SetHTTP1(true)
					refusing.Config.Protocols.SetUnencryptedHTTP2(true)
					refusing.Start()
					defer refusing.Close()
					w := gatetest.NewWorld(t)
					entry, primary, wrong := w.Add("n1", nil), w.Add("n2", gatetest.Echo), w.Add("n3", nil).Address
					if keepsConnection {
						wrong = refusing.Listener.Addr().String()
					}
					w.SetPeers(map[string]routing.Peer{"n2": {Address: wrong, Pass: primary.Gate.Pass()}})
					w.Serve(primary, 7)
					var corrected sync.WaitGroup
					defer corrected.Wait()
					corrected.Go(func() {
						gatetest.Until(t, gatetest.Equals("held", entry.Held, 1))
						w.SetPeers(nil)
					})
					res, err := gatetest.H2CClient(t).Post("http://"+entry.Address, c.kind,
						strings.NewReader(strings.Repeat("x", c.size)))
					if err != nil {
						t.Fatal(err)
					}
					defer res.Body.Close()
					if text, err := io.ReadAll(res.Body); string(text) != fmt.Sprint("POST / ", c.size) {
						t.Errorf("%d %q, %v", res.StatusCode, text, err)
					}
				})
			})
		}
	}
}
