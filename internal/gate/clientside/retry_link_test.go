// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"bytes"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// resettingListener closes each connection that writes the word "reset".
type resettingListener struct{ net.Listener }

type resettingConn struct{ net.Conn }

func (l resettingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return resettingConn{conn}, err
}

func (c resettingConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("reset")) {
		_ = c.Close()
	}
	return c.Conn.Write(p)
}

func TestBalance_ARequestOutlastsThreeLostLinksOrServers(t *testing.T) {
	for name, c := range map[string]struct {
		health    int
		midStream bool
	}{
		"before the response":        {http.StatusOK, false},
		"in the stream":              {http.StatusOK, true},
		"crashes":                    {http.StatusServiceUnavailable, false},
		"crashes during the streams": {http.StatusServiceUnavailable, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				w.SetStandbys("n2", "n3", "n4")
				w.WrapListener = func(l net.Listener) net.Listener { return resettingListener{l} }
				spill := func(c *proxy.Config) {
					c.Balance = proxy.BalanceSpill
					gatetest.SetProbeTimeout(c, gatetest.Patience)
				}
				var lost, checks atomic.Int64
				var last atomic.Pointer[func()]
				remote := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					switch r.URL.Path {
					case "/health":
						if checks.Add(1) <= 5 {
							w.Header().Set("X-Link", "reset")
						}
						w.WriteHeader(c.health)
					case gatetest.TextPath:
						if lost.Add(1) == 3 {
							(*last.Load())()
						}
						if c.midStream {
							w.Header().Set("Content-Type", "text/event-stream")
							fmt.Fprint(w, ": started\n\n")
							_ = http.NewResponseController(w).Flush()
							panic(http.ErrAbortHandler)
						}
						w.Header().Set("X-Link", "reset")
					}
				})
				primary := w.Add("n1", remote, spill)
				// Other spellings of the loopback address make them different hosts.
				for prefix, n := range map[string]*gatetest.Node{
					"::ffff:":  w.Add("n2", remote, spill),
					"0::ffff:": w.Add("n3", remote, spill),
				} {
					host, port, _ := net.SplitHostPort(n.Address)
					n.SetAddress(net.JoinHostPort(prefix+host, port))
				}
				entry := w.Add("n4", gatetest.NewHalfway(t, 0), spill)
				restore := entry.Gate.Cordon(t.Context(), "default") // so that it comes last
				last.Store(&restore)
				w.Serve(primary, 7)
				gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(entry.Pool())) }, 3))
				_, text, err := gatetest.TryAsk(t, entry, http.MethodPost, gatetest.TextPath,
					gatetest.Completion(gatetest.TextPath, `,"temperature":0`))
				served := err == nil && strings.Contains(text, "[DONE]")
				if !served || lost.Load() != 3 {
					t.Errorf("%d lost attempts, then %v after %q", lost.Load(), err, text)
				}
			})
		})
	}
}

func TestBalance_LinkFailuresAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		standbys := []string{"n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"}
		w.SetStandbys(standbys...)
		w.WrapListener = func(l net.Listener) net.Listener { return resettingListener{l} }
		spill := func(c *proxy.Config) {
			c.Balance = proxy.BalanceSpill
			gatetest.SetProbeTimeout(c, gatetest.Patience)
		}
		var lost atomic.Int64
		remote := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == gatetest.TextPath {
				lost.Add(1)
				w.Header().Set("X-Link", "reset")
			}
		})
		for _, id := range standbys {
			w.Add(id, remote, spill)
		}
		w.Serve(w.Add("n1", remote, spill), 7)
		entry := w.Add("witness", nil, spill)
		gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(entry.Pool())) }, 9))
		res, text := gatetest.Ask(t, entry, http.MethodPost, gatetest.TextPath,
			gatetest.Completion(gatetest.TextPath, ""))
		if res.StatusCode != http.StatusBadGateway || lost.Load() != 8 {
			t.Errorf("%s after %d attempts: %s", res.Status, lost.Load(), text)
		}
	})
}
