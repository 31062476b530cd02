// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/internal/protocol"
)

// Pipelined, split and held requests on one connection are all answered, in order.
func TestClientConn_Connection(t *testing.T) {
	twoSteps(t, echo, func(t *testing.T, _, entry *node) {
		t.Helper()
		v := visit(t, entry)
		long := strings.Repeat("x", 200_000)
		v.send(rawRequest("POST", "/1", "a") + rawRequest("HEAD", "/2", "") + rawRequest("POST", "/3", long) + rawRequest("GET", "/%34", ""))
		v.receives("POST", "POST /1 1")
		v.receives("HEAD", "")
		v.receives("POST", "POST /3 200000")
		v.receives("GET", "GET /4 0")
		head, body, _ := strings.Cut(rawRequest("PUT", "/5", "part"), "pa")
		v.send(head)
		v.send("pa" + body)
		v.receives("PUT", "PUT /5 4")

		entry.w.serve(nil, 8)
		v.send(rawRequest("POST", "/6", "held"))
		until(t, func() error {
			if entry.gate.client.Held() == 0 {
				return fmt.Errorf("it does not wait for a primary")
			}
			return nil
		})
		entry.w.serve(entry.w.nodes["n1"], 9)
		if got := v.receives("POST", "POST /6 4").Header.Get(protocol.HeaderEpoch); got != "9" {
			t.Errorf("epoch %q", got)
		}
		v.send(rawRequest("POST", "/7", "") + "POST /8 HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n")
		v.receives("POST", "POST /7 0")
		v.receives("POST", "POST /8 1")
	})
}

// What an instance says beyond its answer comes to the client, but not what is for the gate alone.
func TestClientConn_Headers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := newCanned(t, okay, "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 Fine\r\nTransfer-Encoding: chunked\r\nTrailer: Sum\r\n"+
			"Connection: Hop\r\nHop: a\r\nKeep-Alive: 5\r\nX-Ha-Epoch: 99\r\nSet-Cookie: a\r\nSet-Cookie: b\r\nOdd one: a\r\n\r\n2\r\nok\r\n0\r\nSum: 7\r\n\r\n")
		v := visit(t, in.before(t))
		v.send(rawRequest("POST", "/", "")) // it makes the connection
		v.receives("POST", "ok")
		v.send(rawRequest("POST", "/", ""))
		if res := v.receives("POST", ""); res.StatusCode != http.StatusEarlyHints || res.Header.Get("Link") != "</a>" {
			t.Errorf("%s %v before the answer", res.Status, res.Header)
		}
		res := v.receives("POST", "ok")
		res.Header.Del("Date")
		res.Header.Del(protocol.HeaderPublicID)
		want := `map[Set-Cookie:[a b] X-Ha-Epoch:[7]] map[Sum:[7]]`
		if got := fmt.Sprint(res.Header, " ", res.Trailer); got != want {
			t.Errorf("%s, not %s", got, want)
		}
	})
}

// An answer that ends with its connection does so at the client, too: else the next one would be a part of it.
func TestClientConn_EndsWithTheAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := newCanned(t, okay, "HTTP/1.1 200 OK\r\n\r\nsome"+hangUp, other)
		v := visitAgain(t, in.before(t))
		v.send(rawRequest("POST", "/1", "") + rawRequest("POST", "/2", ""))
		if res := v.receives("POST", "some"); !res.Close || len(res.Header.Values("Date")) != 1 {
			t.Errorf("%v, closed %v", res.Header, res.Close)
		}
		if got := in.requests(); got != "1:/first 1:/1" {
			t.Errorf("the instance has seen %s", got)
		}
	})
}

// A client that sends its headers bit by bit, or nothing but empty lines, does not get more time for them than others.
func TestHeaderTime_Trickle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for begin, more := range map[string]string{"GET / HTTP/1.1\r\nA: ": "x", "": "\r\n"} {
			w := newWorld(t)
			n := w.add("n1", echo, func(cfg *Config) { cfg.Limits.HeaderTime = 100 * time.Millisecond })
			w.serve(n, 7)
			v := visit(t, n)
			v.send(begin)
			over := false
			for end := time.Now().Add(3 * time.Second); !over && time.Now().Before(end); {
				_, _ = io.WriteString(v.conn, more)
				_ = v.conn.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
				_, err := v.in.ReadByte()
				over = !os.IsTimeout(err) // an answer, or the end
			}
			if !over {
				t.Errorf("after %q and many %q the gate waits on", begin, more)
			}
		}
	})
}

// HeaderTime also applies to the second request of a connection.
func TestHeaderTime_SecondRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", echo, func(cfg *Config) { cfg.Limits.HeaderTime, cfg.Limits.Idle = 100*time.Millisecond, time.Hour })
		w.serve(n, 7)
		v := visit(t, n)
		_, _ = io.WriteString(v.conn, rawRequest("POST", "/", "five.")+"POST / HT")
		got, err := io.ReadAll(v.in)
		if os.IsTimeout(err) {
			t.Fatalf("the connection stays open after %q", got)
		}
		if strings.Count(string(got), "HTTP/1.1 200") != 1 {
			t.Fatalf("want one response, got %q, %v", got, err)
		}
	})
}

// HeaderBytes applies, with the 4 KiB that net/http adds to it.
func TestHeaderBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", echo, func(cfg *Config) { cfg.Limits.HeaderBytes = 1 })
		connect(t, n.gate.server.Transports, n.instance.Listener.Addr().String())
		w.serve(n, 7)
		if got := raw(t, n, "GET / HTTP/1.1\r\nHost: h\r\nA: "+strings.Repeat("x", 6000)+"\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 431") {
			t.Errorf("%.100q", got)
		}
	})
}

// Old clients end a line after the body of a POST. RFC 9112 wants servers to ignore that.
func TestClientConn_LineAfterBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", echo)
		w.serve(n, 7)
		v := visit(t, n)
		v.send(rawRequest("POST", "/1", "a") + "\r\n" + rawRequest("POST", "/2", "b"))
		v.receives("POST", "POST /1 1")
		v.receives("POST", "POST /2 1")
		v.send("\r\n")
		v.send(rawRequest("POST", "/3", "c"))
		v.receives("POST", "POST /3 1")
		v.send("\r\n\r\n" + rawRequest("GET", "/4", ""))
		v.receives("GET", "GET /4 0")
	})
}

// An answer has a date, as RFC 9110 wants of whoever forwards it, if its instance has given it none.
func TestClientConn_Date(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := visit(t, newCanned(t, okay).before(t))
		v.send(rawRequest("GET", "/", ""))
		if _, err := http.ParseTime(v.receives("GET", "ok").Header.Get("Date")); err != nil {
			t.Error(err)
		}
	})
}

// A request that the gate itself fails at ends its connection, not the node.
func TestClientConn_Panic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fails atomic.Bool
		w := newWorld(t)
		n := w.add("n1", echo, func(cfg *Config) {
			in := &cfg.Instances[0]
			lease := in.Lease
			in.Lease = func() (uint64, bool) {
				if fails.CompareAndSwap(true, false) {
					panic("a bug")
				}
				return lease()
			}
		})
		w.serve(n, 7)
		v := visit(t, n)
		v.send(rawRequest("POST", "/", "a"))
		v.receives("POST", "POST / 1")
		fails.Store(true)
		v.send(rawRequest("POST", "/", "a"))
		if b, err := v.in.ReadByte(); err == nil {
			t.Errorf("it goes on with %q", b)
		}
		if n.gate.Running("default") != 0 {
			t.Error("a switchover would wait for a request that is over")
		}
		v = visit(t, n)
		v.send(rawRequest("POST", "/", "a"))
		v.receives("POST", "POST / 1")
	})
}

// A connection is not kept for ever when its client sends nothing, neither at first nor later.
func TestClientConn_Silent(t *testing.T) {
	for name, limits := range map[string]Limits{
		"new":  {HeaderTime: 10 * time.Millisecond, Idle: time.Hour},
		"idle": {HeaderTime: time.Hour, Idle: 10 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				n := w.add("n1", echo, func(c *Config) { c.Limits = limits })
				w.serve(n, 7)
				v := visit(t, n)
				if name == "idle" {
					v.send(rawRequest("GET", "/", ""))
					v.receives("GET", "GET / 0")
				}
				if _, err := v.in.ReadByte(); !errors.Is(err, io.EOF) {
					t.Error(err)
				}
			})
		})
	}
}

// When a body stops in the middle the instance gets the rest of it, not what was in the buffer before.
func TestClientConn_HalfBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", tell("n1", nil), func(c *Config) { c.Limits.Idle = time.Hour })
		w.serve(n, 7)
		v := visit(t, n)
		v.send(rawRequest("POST", "/", "of another request"))
		v.receives("POST", "n1 epoch=7 group=default of another request")
		all := rawRequest("POST", "/", "of this")
		v.send(all[:len(all)-4])
		until(t, func() error {
			if n.gate.requests.Load() == 0 {
				return errors.New("nobody answers it")
			}
			return nil
		})
		v.send(all[len(all)-4:])
		v.receives("POST", "n1 epoch=7 group=default of this")
	})
}
