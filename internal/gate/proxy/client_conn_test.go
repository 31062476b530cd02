// SPDX-License-Identifier: Apache-2.0

package proxy_test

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

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// Pipelined, split and held requests on one connection are all answered, in order.
func TestClientConn_Connection(t *testing.T) {
	gatetest.TwoSteps(t, gatetest.Echo, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		v := gatetest.Visit(t, entry)
		long := strings.Repeat("x", 200_000)
		v.Send(gatetest.RawRequest("POST", "/1", "a") + gatetest.RawRequest("HEAD", "/2", "") +
			gatetest.RawRequest("POST", "/3", long) + gatetest.RawRequest("GET", "/%34", ""))
		v.Receives("POST", "POST /1 1")
		v.Receives("HEAD", "")
		v.Receives("POST", "POST /3 200000")
		v.Receives("GET", "GET /4 0")
		head, body, _ := strings.Cut(gatetest.RawRequest("PUT", "/5", "part"), "pa")
		v.Send(head)
		v.Send("pa" + body)
		v.Receives("PUT", "PUT /5 4")

		entry.World.Serve(nil, 8)
		v.Send(gatetest.RawRequest("POST", "/6", "held"))
		gatetest.Until(t, func() error {
			if entry.Held() == 0 {
				return fmt.Errorf("it does not wait for a primary")
			}
			return nil
		})
		entry.World.Serve(entry.World.Node("n1"), 9)
		if got := v.Receives("POST", "POST /6 4").Header.Get(protocol.HeaderEpoch); got != "9" {
			t.Errorf("epoch %q", got)
		}
		v.Send(gatetest.RawRequest("POST", "/7", "") +
			"POST /8 HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n")
		v.Receives("POST", "POST /7 0")
		v.Receives("POST", "POST /8 1")
	})
}

// What an instance says beyond its answer comes to the client, but not what is for the gate alone.
func TestClientConn_Headers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := gatetest.NewCanned(t, gatetest.CannedOK,
			"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 Fine\r\nTransfer-Encoding: chunked\r\n"+
				"Trailer: Sum\r\n"+
				"Connection: Hop\r\nHop: a\r\nKeep-Alive: 5\r\nX-Ha-Epoch: 99\r\nSet-Cookie: a\r\nSet-Cookie: b\r\n"+
				"Odd one: a\r\n\r\n2\r\nok\r\n0\r\nSum: 7\r\n\r\n")
		v := gatetest.Visit(t, in.BehindGate(t))
		v.Send(gatetest.RawRequest("POST", "/", "")) // it makes the connection
		v.Receives("POST", "ok")
		v.Send(gatetest.RawRequest("POST", "/", ""))
		if res := v.Receives("POST", ""); res.StatusCode != http.StatusEarlyHints || res.Header.Get("Link") != "</a>" {
			t.Errorf("%s %v before the answer", res.Status, res.Header)
		}
		res := v.Receives("POST", "ok")
		res.Header.Del("Date")
		res.Header.Del(protocol.HeaderPublicID)
		want := `map[Set-Cookie:[a b] X-Ha-Epoch:[7]] map[Sum:[7]]`
		if got := fmt.Sprint(res.Header, " ", res.Trailer); got != want {
			t.Errorf("%s, not %s", got, want)
		}
	})
}

// An answer that ends with its connection does so at the client, too: else the next one would be a
// part of it.
func TestClientConn_EndsWithTheAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := gatetest.NewCanned(
			t,
			gatetest.CannedOK,
			"HTTP/1.1 200 OK\r\n\r\nsome"+gatetest.HangUp,
			gatetest.CannedOther,
		)
		v := gatetest.VisitAgain(t, in.BehindGate(t))
		v.Send(gatetest.RawRequest("POST", "/1", "") + gatetest.RawRequest("POST", "/2", ""))
		if res := v.Receives("POST", "some"); !res.Close || len(res.Header.Values("Date")) != 1 {
			t.Errorf("%v, closed %v", res.Header, res.Close)
		}
		if got := in.Requests(); got != "1:/first 1:/1" {
			t.Errorf("the instance has seen %s", got)
		}
	})
}

// A client that sends its headers bit by bit, or nothing but empty lines, does not get more time
// for them than others.
func TestHeaderTime_Trickle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for begin, more := range map[string]string{"GET / HTTP/1.1\r\nA: ": "x", "": "\r\n"} {
			w := gatetest.NewWorld(t)
			n := w.Add("n1", gatetest.Echo, func(cfg *proxy.Config) { cfg.Limits.HeaderTime = 100 * time.Millisecond })
			w.Serve(n, 7)
			v := gatetest.Visit(t, n)
			v.Send(begin)
			over := false
			end := time.Now().Add(3 * time.Second)
			for !over && time.Now().Before(end) {
				_, _ = io.WriteString(v.Conn, more)
				_ = v.Conn.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
				_, err := v.Reader.ReadByte()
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
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo, func(cfg *proxy.Config) {
			cfg.Limits.HeaderTime, cfg.Limits.Idle = 100*time.Millisecond, time.Hour
		})
		w.Serve(n, 7)
		v := gatetest.Visit(t, n)
		_, _ = io.WriteString(v.Conn, gatetest.RawRequest("POST", "/", "five.")+"POST / HT")
		got, err := io.ReadAll(v.Reader)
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
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo, func(cfg *proxy.Config) { cfg.Limits.HeaderBytes = 1 })
		n.ConnectInstance(t)
		w.Serve(n, 7)
		got := gatetest.AskRaw(t, n, "GET / HTTP/1.1\r\nHost: h\r\nA: "+strings.Repeat("x", 6000)+"\r\n\r\n")
		if !strings.HasPrefix(got, "HTTP/1.1 431") {
			t.Errorf("%.100q", got)
		}
	})
}

// Old clients end a line after the body of a POST. RFC 9112 wants servers to ignore that.
func TestClientConn_LineAfterBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo)
		w.Serve(n, 7)
		v := gatetest.Visit(t, n)
		v.Send(gatetest.RawRequest("POST", "/1", "a") + "\r\n" + gatetest.RawRequest("POST", "/2", "b"))
		v.Receives("POST", "POST /1 1")
		v.Receives("POST", "POST /2 1")
		v.Send("\r\n")
		v.Send(gatetest.RawRequest("POST", "/3", "c"))
		v.Receives("POST", "POST /3 1")
		v.Send("\r\n\r\n" + gatetest.RawRequest("GET", "/4", ""))
		v.Receives("GET", "GET /4 0")
	})
}

// An answer has a date, as RFC 9110 wants of whoever forwards it, if its instance has given it
// none.
func TestClientConn_Date(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := gatetest.Visit(t, gatetest.NewCanned(t, gatetest.CannedOK).BehindGate(t))
		v.Send(gatetest.RawRequest("GET", "/", ""))
		if _, err := http.ParseTime(v.Receives("GET", "ok").Header.Get("Date")); err != nil {
			t.Error(err)
		}
	})
}

// A request that the gate itself fails at ends its connection, not the node.
func TestClientConn_Panic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fails atomic.Bool
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo, func(cfg *proxy.Config) {
			in := &cfg.Instances[0]
			lease := in.Lease
			in.Lease = func() (uint64, bool) {
				if fails.CompareAndSwap(true, false) {
					panic("a bug")
				}
				return lease()
			}
		})
		w.Serve(n, 7)
		v := gatetest.Visit(t, n)
		v.Send(gatetest.RawRequest("POST", "/", "a"))
		v.Receives("POST", "POST / 1")
		fails.Store(true)
		v.Send(gatetest.RawRequest("POST", "/", "a"))
		if b, err := v.Reader.ReadByte(); err == nil {
			t.Errorf("it goes on with %q", b)
		}
		if n.Gate.Running("default") != 0 {
			t.Error("a switchover would wait for a request that is over")
		}
		v = gatetest.Visit(t, n)
		v.Send(gatetest.RawRequest("POST", "/", "a"))
		v.Receives("POST", "POST / 1")
	})
}

// A connection is not kept for ever when its client sends nothing, neither at first nor later.
func TestClientConn_Silent(t *testing.T) {
	for name, limits := range map[string]proxy.Limits{
		"new":  {HeaderTime: 10 * time.Millisecond, Idle: time.Hour},
		"idle": {HeaderTime: time.Hour, Idle: 10 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				n := w.Add("n1", gatetest.Echo, func(c *proxy.Config) { c.Limits = limits })
				w.Serve(n, 7)
				v := gatetest.Visit(t, n)
				if name == "idle" {
					v.Send(gatetest.RawRequest("GET", "/", ""))
					v.Receives("GET", "GET / 0")
				}
				if _, err := v.Reader.ReadByte(); !errors.Is(err, io.EOF) {
					t.Error(err)
				}
			})
		})
	}
}

// When a body stops in the middle the instance gets the rest of it, not what was in the buffer
// before.
func TestClientConn_HalfBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Tell("n1", nil), func(c *proxy.Config) { c.Limits.Idle = time.Hour })
		w.Serve(n, 7)
		v := gatetest.Visit(t, n)
		v.Send(gatetest.RawRequest("POST", "/", "of another request"))
		v.Receives("POST", "n1 epoch=7 group=default of another request")
		all := gatetest.RawRequest("POST", "/", "of this")
		v.Send(all[:len(all)-4])
		gatetest.Until(t, func() error {
			if n.Requests() == 0 {
				return errors.New("nobody answers it")
			}
			return nil
		})
		v.Send(all[len(all)-4:])
		v.Receives("POST", "n1 epoch=7 group=default of this")
	})
}
