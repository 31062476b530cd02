// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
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

func TestBalance_FailingLinksAreNoCrashes(t *testing.T) {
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
				w := newWorld(t)
				w.standbys = []string{"n2", "n3", "n4"}
				w.listens = func(l net.Listener) net.Listener { return resettingListener{l} }
				spill := func(c *Config) { c.Balance, c.probeTimeout = BalanceSpill, patienceOfTests }
				var lost, checks atomic.Int64
				var last atomic.Pointer[func()]
				remote := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					switch r.URL.Path {
					case "/health":
						if checks.Add(1) <= 5 {
							w.Header().Set("X-Link", "reset")
						}
						w.WriteHeader(c.health)
					case textPath:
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
				primary := w.add("n1", remote, spill)
				// Other spellings of the loopback address make them different hosts.
				for prefix, n := range map[string]*node{"::ffff:": w.add("n2", remote, spill), "0::ffff:": w.add("n3", remote, spill)} {
					host, port, _ := net.SplitHostPort(n.address)
					w.mu.Lock()
					n.address = net.JoinHostPort(prefix+host, port)
					w.mu.Unlock()
				}
				entry := w.add("n4", newHalfway(t, 0), spill)
				restore := entry.gate.Cordon(t.Context(), "default") // so that it comes last
				last.Store(&restore)
				w.serve(primary, 7)
				until(t, equals("servers", func() int64 { return int64(len(entry.pool())) }, 3))
				_, text, err := tryAsk(t, entry, http.MethodPost, textPath, completion(textPath, `,"temperature":0`))
				if served := err == nil && strings.Contains(text, "[DONE]"); served != (c.health == http.StatusOK) || lost.Load() != 3 {
					t.Errorf("%d lost attempts, then %v after %q", lost.Load(), err, text)
				}
			})
		})
	}
}

func TestBalance_LinkFailuresAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.standbys = []string{"n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"}
		w.listens = func(l net.Listener) net.Listener { return resettingListener{l} }
		spill := func(c *Config) { c.Balance, c.probeTimeout = BalanceSpill, patienceOfTests }
		var lost atomic.Int64
		remote := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == textPath {
				lost.Add(1)
				w.Header().Set("X-Link", "reset")
			}
		})
		for _, id := range w.standbys {
			w.add(id, remote, spill)
		}
		w.serve(w.add("n1", remote, spill), 7)
		entry := w.add("witness", nil, spill)
		until(t, equals("servers", func() int64 { return int64(len(entry.pool())) }, 9))
		if res, text := ask(t, entry, http.MethodPost, textPath, completion(textPath, "")); res.StatusCode != http.StatusBadGateway || lost.Load() != 8 {
			t.Errorf("%s after %d attempts: %s", res.Status, lost.Load(), text)
		}
	})
}
