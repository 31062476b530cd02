// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestEpoch_IsStampedAndAnswered(t *testing.T) {
	gatetest.TwoSteps(t, gatetest.Tell("n1", nil), func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		// What an instance says in the name of a gate reaches nobody.
		res, text := gatetest.Ask(t, entry, "POST", "/", "hello", "X-HA-Epoch", "3")
		if text != "n1 epoch=7 group=default hello" ||
			res.Header.Get("X-HA-Epoch") != "7" ||
			res.Header.Get("X-HA-Outcome") != "" {
			t.Errorf("%q, %v", text, res.Header)
		}
	})
}

// A gate that is behind asks the old primary, or the new one under the old epoch: both refuse, and
// it looks again.
func TestEpoch_StaleIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		var old, next atomic.Int64
		n1, n2, entry := w.Add("n1", gatetest.Tell("n1", &old)), w.Add("n2", gatetest.Tell("n2", &next)), w.Add(
			"n3",
			nil,
		)
		w.Serve(n2, 9)
		for name, stale := range map[string]routing.Primary{
			"the old primary":               {Node: "n1", Epoch: 7, Exists: true},
			"the new one, by the old epoch": {Node: "n2", Epoch: 7, Exists: true},
			"by an epoch that is not yet":   {Node: "n2", Epoch: 11, Exists: true},
		} {
			before := next.Load()
			w.See("n3", stale)
			answer := make(chan string, 1)
			go func() {
				_, text, err := gatetest.TryAsk(t, entry, "POST", "/", name)
				answer <- fmt.Sprint(text, err)
			}()
			gatetest.Until(t, func() error {
				if entry.Held() == 0 {
					return fmt.Errorf("%s: nothing is held, %d answers", name, len(answer))
				}
				return nil
			})
			if old.Load() != 0 || next.Load() != before {
				t.Errorf("%s: an instance has got a request with a stale epoch", name)
			}
			w.See("n3", routing.Primary{Node: "n2", Epoch: 9, Exists: true})
			got, want := <-answer, "n2 epoch=9 group=default "+name+"<nil>"
			if got != want {
				t.Errorf("%s: %q, want %q", name, got, want)
			}
		}
		// The clock of the old one says that its lease is valid, the state that another has a newer
		// epoch.
		n1.Hold(7, false)
		if _, text := gatetest.Ask(t, n1, "GET", "/", ""); !strings.HasPrefix(text, "n2 epoch=9") {
			t.Errorf("the old primary's gate: %q", text)
		}
	})
}

func TestLeaseOver_CutsAndCloses(t *testing.T) {
	gatetest.TwoSteps(t, gatetest.Streaming(nil), func(t *testing.T, primary, entry *gatetest.Node) {
		t.Helper()
		res, _ := gatetest.OpenStream(t, entry)
		primary.World.Serve(nil, 8)
		text, err := io.ReadAll(res.Body)
		if err == nil {
			t.Error("the stream ends as if it were whole")
		}
		got := string(text)
		if strings.Count(got, "data: {") != 1 ||
			!strings.HasSuffix(got, "\n\n") ||
			!strings.Contains(got, `{"error":{"code":"primary_unavailable"`) {
			t.Errorf("the last event does not say why: %q", got[max(0, len(got)-300):])
		}
		if err := primary.Gate.Drained(t.Context(), "default"); err != nil {
			t.Error(err)
		}
	})
}

// A host that was suspended sends what it was about to send, and gets answers, when its lease is
// long over. Its clients get none of them, even if its gate has not been told yet.
func TestLeaseOver_WhileSuspended(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
		t.Helper()
		begun, goOn := make(chan struct{}), make(chan struct{})
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/short":
				return
			case "/stream":
				w.Header().Set("Content-Length", "10")
				_, _ = io.WriteString(w, "early")
				_ = http.NewResponseController(w).Flush()
			default:
				begun <- struct{}{}
			}
			<-goOn
			_, _ = io.WriteString(w, "stale")
		})
		primary, entry := step.Start(t, handler)
		lapse := func() {
			primary.Lapse()
			goOn <- struct{}{}
		}
		for _, epoch := range []uint64{8, 9} {
			got := make(chan string, 1)
			go func() {
				_, text, err := gatetest.TryAsk(t, entry, "POST", "/", "{}")
				got <- fmt.Sprint(text, err)
			}()
			<-begun
			lapse()
			text := <-got
			if !strings.Contains(text, "the primary's lease expired") || strings.Contains(text, "stale") {
				t.Errorf("the client got %q", text)
			}
			primary.World.Serve(primary, epoch)
			gatetest.Ask(t, entry, "GET", "/short", "") // the next one has a connection to the instance
		}
		res, err := gatetest.Browser(t).Get("http://" + entry.Address + "/stream")
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		early := make([]byte, 5)
		if _, err := io.ReadFull(res.Body, early); err != nil {
			t.Fatal(err)
		}
		lapse()
		if text, err := io.ReadAll(res.Body); err == nil || len(text) > 0 {
			t.Errorf("after %q the client got %q, %v", early, text, err)
		}
	})
}

// A request that another instance than the primary beside its gate works on has nothing to do with
// the lease here: a switchover does not wait for it, and the end of the lease does not cut it.
func TestForward_WorkOfOthers(t *testing.T) {
	for name, route := range map[string]proxy.Route{"at another node": {}, "as a standby": {Standbys: true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun, more := make(chan struct{}), make(chan struct{})
				handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					begun <- struct{}{}
					<-more
					_, _ = io.WriteString(w, "done")
				})
				w := gatetest.NewWorld(t)
				primary, entry := w.Add("n1", handler), w.Add("n2", handler, func(c *proxy.Config) {
					c.Routes = []proxy.Route{route}
				})
				w.SetStandbys("n2")
				entry.ConnectPeer(t, "n1")
				entry.ConnectInstance(t)
				w.Serve(primary, 7)
				v := gatetest.Visit(t, entry)
				v.Send(gatetest.RawRequest("POST", "/", ""))
				<-begun
				if entry.Gate.Running("default") != 0 {
					t.Error("a switchover would wait for it")
				}
				entry.Gate.RoleChanged("default", true)
				close(more)
				got, want := v.Receives("POST", "done").Header.Get(
					protocol.HeaderEpoch,
				), map[bool]string{false: "7"}[route.Standbys]
				if got != want {
					t.Errorf("it was answered under epoch %q, not %q", got, want)
				}
			})
		})
	}
}

// An instance whose lease ends while a request is on its way to it does not get that, nor does one
// that begins to drain. The next primary does, since nothing was done.
func TestLeaseOver_BeforeRequestIsSent(t *testing.T) {
	for _, c := range []struct {
		over bool
		// last look at the lease before it is sent.
		last int64
	}{{true, 1}, {true, 2}, {false, 1}, {false, 2}} {
		t.Run(fmt.Sprintf("over %v, look %d", c.over, c.last), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int64
				p := gatetest.NewPausing()
				p.Stale = c.over // cut is what keeps it back then
				w := gatetest.NewWorld(t)
				n := w.Add("n1", gatetest.Tell("n1", &calls), p.In)
				if c.last == 1 {
					n.ConnectInstance(t)
				}
				w.Serve(n, 7)
				v := gatetest.Visit(t, n)
				p.Next.Store(c.last)
				v.Send(gatetest.RawRequest("POST", "/", ""))
				<-p.Here
				n.Hold(0, c.over)
				close(p.Onward)
				gatetest.Until(t, func() error {
					if n.Held() == 0 && calls.Load() == 0 {
						return fmt.Errorf("it does not wait")
					}
					return nil
				})
				w.Serve(n, 8)
				v.Receives("POST", "n1 epoch=8 group=default ")
			})
		})
	}
}

// A request that is cut just when its answer comes has none: the lease of whoever gave it may be
// over.
func TestUpstream_CutBeforeTheAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, answer := range []string{
			gatetest.CannedOK,
			"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
		} {
			for _, again := range []bool{false, true} {
				answers, visits := []string{answer}, gatetest.Visit
				if again {
					answers, visits = []string{gatetest.CannedOK, answer}, gatetest.VisitAgain
				}
				n := gatetest.NewCanned(t, answers...).BehindGate(t)
				b := n.Server()
				v := visits(t, n)
				b.Holds = func(uint64) bool {
					n.Gate.RoleChanged("default", true)
					return true
				}
				v.Send(gatetest.RawRequest("POST", "/", ""))
				if res, err := http.ReadResponse(v.Reader, nil); err != nil || res.StatusCode != http.StatusBadGateway {
					t.Errorf("again %v: %v, %v", again, res, err)
				}
			}
		}
	})
}
