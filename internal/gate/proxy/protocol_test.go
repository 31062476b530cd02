// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

var echoTarget = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	_, _ = io.WriteString(w, r.RequestURI)
})

func TestTarget_Unchanged(t *testing.T) {
	gatetest.TwoSteps(t, echoTarget, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		v := gatetest.Visit(t, entry)
		for _, target := range []string{
			"/e?z=1&prompt=a%20cat;%20a%20dog&a=2", "/e?q=100%&b=%zz", "/e?", "/e?a|b=\"c\"+é",
			"/org%2Fm|x", "/%41%2f", "/a/../b/./c//d", "//a//b%2F", "/é{x}", "/a;v=1",
		} {
			for _, size := range []int{0, buffer.SmallBody + 1} {
				v.Send(gatetest.RawRequest("POST", target, strings.Repeat("x", size)))
				v.Receives("POST", target)
			}
		}
		// net/http cannot send this one as it is, but its meaning stays.
		v.Send(gatetest.RawRequest("GET", "//a%2Fb|c", "") + gatetest.RawRequest("GET", "http://h/a%2F|?b;c", ""))
		v.Receives("GET", "//a%2Fb%7Cc")
		v.Receives("GET", "/a%2F|?b;c")
	})
}

func TestTarget_StrippedKeepsEncoding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add(
			"n1",
			echoTarget,
			func(c *proxy.Config) { c.Routes = []proxy.Route{{Path: "/chat", StripPath: true}} },
		)
		w.Serve(n, 7)
		v := gatetest.Visit(t, n)
		for target, want := range map[string]string{
			"/chat/a%2F|?b;c": "/a%2F|?b;c",
			"/%63hat/a%2Fb":   "/a%2Fb",
			"/chat%2Fa":       "/a",
			"/%63hat":         "/",
		} {
			v.Send(gatetest.RawRequest("GET", target, ""))
			v.Receives("GET", want)
		}
	})
}

// A space in an HTTP/2 path would split the HTTP/1.1 request line.
func TestTarget_SpaceIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := gatetest.NewCanned(t, gatetest.CannedOK)
		n := in.BehindGate(t)
		for _, target := range []string{"/a b", "/a?b c"} {
			res, err := gatetest.H2CClient(t).Do(&http.Request{
				URL: &url.URL{Scheme: "http", Host: n.Address, Opaque: target},
			})
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if res.StatusCode != http.StatusBadRequest {
				t.Errorf("%q: status %d", target, res.StatusCode)
			}
		}
	})
}

func TestFraming_DoubtClosesConnection(t *testing.T) {
	gatetest.TwoSteps(t, gatetest.Echo, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		for _, first := range []string{
			"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
			"POST / HTTP/1.0\r\nHost: h\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\n",
		} {
			got := gatetest.AskRaw(t, entry, first+"GET /second HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
			if !strings.Contains(got, " 200 OK") || strings.Contains(got, "/second") {
				t.Errorf("%q is answered %q", first, got)
			}
		}
	})
}

func TestResponse_NothingInvented(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := gatetest.NewCanned(t, "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n<html>").BehindGate(t)
		for _, client := range []*http.Client{gatetest.Browser(t), gatetest.H2CClient(t)} {
			res, err := client.Get("http://" + n.Address)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if res.StatusCode != http.StatusOK || res.Header["Content-Type"] != nil {
				t.Errorf("%s: %d %v", res.Proto, res.StatusCode, res.Header)
			}
		}
	})
}

func TestHTTP10(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.WriteHeader(http.StatusEarlyHints)
		w.Header().Set("Trailer", "Sum")
		fmt.Fprintf(w, "%s|%s|%s", r.Host, r.Header.Get("Upgrade"), body)
		w.Header().Set("Sum", "7")
	})
	gatetest.TwoSteps(t, handler, func(t *testing.T, primary, entry *gatetest.Node) {
		t.Helper()
		got := gatetest.AskRaw(t, entry,
			"POST / HTTP/1.0\r\nExpect: 100-continue\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
				"Content-Length: 2\r\n\r\nhi")
		head, body, _ := strings.Cut(got, "\r\n\r\n")
		if !strings.HasPrefix(head, "HTTP/1.0 200 ") ||
			strings.Contains(head, "Trailer") ||
			strings.Contains(head, "Transfer-Encoding") ||
			body != primary.Instance.Listener.Addr().String()+"||hi" {
			t.Errorf("got %q", got)
		}
	})
}

// HTTP/1.0 has no chunks, so a normal close would make a cut response look complete.
func TestHTTP10_CutResponseResets(t *testing.T) {
	// This uses real sockets, because the in-memory network has no resets.
	v := gatetest.Visit(
		t,
		gatetest.NewCanned(t,
			"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n"+gatetest.HangUp).BehindGate(t),
	)
	v.Send("GET / HTTP/1.0\r\n\r\n")
	if got, err := io.ReadAll(v.Reader); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("%q ends with %v", got, err)
	}
}

func TestReservedFields_InTrailersAndHints(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("X-Ha-Reason", "999")
		w.WriteHeader(http.StatusEarlyHints)
		w.Header().Set("Trailer", "X-Ha-Outcome")
		fmt.Fprint(w, r.Trailer)
		w.Header().Set("X-Ha-Outcome", "999")
		w.Header().Set(http.TrailerPrefix+"X-Ha-Epoch", "999")
	})
	gatetest.TwoSteps(t, handler, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		got := gatetest.AskRaw(t, entry,
			"POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\nTrailer: X-HA-Epoch, Sum\r\n\r\n"+
				"2\r\nhi\r\n0\r\nX-HA-Epoch: 999\r\nX-HA-Group: 999\r\nX-Forwarded-For: 999\r\nSum: 7\r\n\r\n")
		if !strings.Contains(got, "map[Sum:[7]]") || !strings.Contains(got, " 103 ") || strings.Contains(got, "999") {
			t.Errorf("got %q", got)
		}
	})
}

func TestGRPCWeb_IsOrdinaryHTTP(t *testing.T) {
	gatetest.TwoSteps(
		t,
		http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Proto) }),
		func(t *testing.T, _, entry *gatetest.Node) {
			t.Helper()
			for kind, want := range map[string]string{
				"application/grpc-web+proto": "HTTP/1.1",
				"application/grpc-web-text":  "HTTP/1.1",
				"application/grpc+proto":     "HTTP/2.0",
			} {
				res, err := gatetest.H2CClient(t).Post(
					"http://"+entry.Address+"/pkg.Svc/M",
					kind,
					bytes.NewReader([]byte{0}),
				)
				if err != nil {
					t.Fatal(err)
				}
				got, err := io.ReadAll(res.Body)
				res.Body.Close()
				if err != nil || string(got) != want {
					t.Errorf("%s arrives over %q, want %s: %v", kind, got, want, err)
				}
			}
		},
	)
}

func TestMetrics_GRPCFailures(t *testing.T) {
	respond := func(name, code string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/grpc")
			_, _ = w.Write(make([]byte, 5)) // an empty message
			_ = http.NewResponseController(w).Flush()
			w.Header().Set(name, code)
		}
	}
	const trailer = http.TrailerPrefix + "Grpc-Status"
	for name, c := range map[string]struct {
		server  http.HandlerFunc
		code    codes.Code
		counted string
	}{
		"success":        {respond(trailer, "0"), codes.OK, "200"},
		"server error":   {respond(trailer, "13"), codes.Internal, "500"},
		"client error":   {respond(trailer, "3"), codes.InvalidArgument, "400"},
		"unknown status": {respond(trailer, "99"), 99, "500"},
		"server lost": {
			func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
			codes.Aborted,
			"502",
		},
		"no primary": {nil, codes.Unavailable, "503"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				n := w.Add("n1", c.server, func(c *proxy.Config) { c.Limits.HoldTime = 1 })
				if c.server != nil {
					w.Serve(n, 7)
				}
				_, err := gatetest.HealthClient(t, n).Check(t.Context(), &healthpb.HealthCheckRequest{})
				if status.Code(err) != c.code {
					t.Errorf("got %v, want %v", err, c.code)
				}
				n.Stop() // all is counted then
				got, want := n.Totals("hastate_gate_requests_total"), "default "+c.counted+": 1"
				if got != want {
					t.Errorf("counted as %q, want %q", got, want)
				}
			})
		})
	}
}

// A method of HTTP/2 is a text. It must not become the request line of HTTP/1.1.
func TestMethod_OfHTTP2(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := gatetest.NewCanned(t, gatetest.CannedOK)
		conn, err := gatetest.Dial(c.BehindGate(t).Address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		var headers bytes.Buffer
		e := hpack.NewEncoder(&headers)
		for _, h := range [][2]string{
			{":method", "GET /admin HTTP/1.1 "},
			{":scheme", "http"},
			{":authority", "a"},
			{":path", "/public"},
		} {
			_ = e.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
		}
		_, _ = io.WriteString(conn, http2.ClientPreface)
		f := http2.NewFramer(conn, conn)
		_ = f.WriteSettings()
		_ = f.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      1,
			BlockFragment: headers.Bytes(),
			EndStream:     true,
			EndHeaders:    true,
		})
		for { // until the answer, or the end of the stream
			frame, err := f.ReadFrame()
			if err != nil {
				t.Fatal(err)
			}
			if frame.Header().StreamID == 1 {
				break
			}
		}
		if c.Accepted() > 0 {
			t.Error("it was sent to the server")
		}
	})
}

// Who only says that it is a gate cannot keep requests open over HTTP/2.
func TestStranger_EndlessBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Tell("n1", nil))
		w.Serve(n, 7)
		body, sender := io.Pipe()
		defer sender.Close()
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+n.Address, body)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set(protocol.HeaderPass, "x")
		client := gatetest.Browser(t)
		protocols := new(http.Protocols)
		protocols.SetUnencryptedHTTP2(true)
		client.Transport.(*http.Transport).Protocols = protocols
		res, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if res.StatusCode != http.StatusServiceUnavailable ||
			res.Header.Get(protocol.HeaderOutcome) != protocol.OutcomeNotStarted {
			t.Errorf("it is answered %d %v", res.StatusCode, res.Header)
		}
		gatetest.Until(t, func() error {
			if n := n.Requests(); n != 0 {
				return fmt.Errorf("%d requests are under way", n)
			}
			return nil
		})
	})
}
