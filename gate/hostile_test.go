// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/resume"
)

// A method of HTTP/2 is a text. It must not become the request line of HTTP/1.1.
func TestMethod_OfHTTP2(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCanned(t, okay)
		conn, err := dial(c.before(t).address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		var headers bytes.Buffer
		e := hpack.NewEncoder(&headers)
		for _, h := range [][2]string{{":method", "GET /admin HTTP/1.1 "}, {":scheme", "http"}, {":authority", "a"}, {":path", "/public"}} {
			_ = e.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
		}
		_, _ = io.WriteString(conn, http2.ClientPreface)
		f := http2.NewFramer(conn, conn)
		_ = f.WriteSettings()
		_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: headers.Bytes(), EndStream: true, EndHeaders: true})
		for { // until the answer, or the end of the stream
			frame, err := f.ReadFrame()
			if err != nil {
				t.Fatal(err)
			}
			if frame.Header().StreamID == 1 {
				break
			}
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if len(c.conns) > 0 {
			t.Error("it was sent to the server")
		}
	})
}

// What a server sends beyond an answer is not the answer to the next client, not even if that asks before the transport has
// seen it.
func TestSurplus(t *testing.T) {
	s := httptest.NewTLSServer(http.NotFoundHandler())
	certificates, roots := s.TLS.Certificates, s.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs
	s.Close()
	for name, secure := range map[string]*tls.Config{"plain": nil, "TLS": {RootCAs: roots, ServerName: "example.com"}} {
		t.Run(name, func(t *testing.T) {
			c := newCanned(t, okay+"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nSECRET", okay)
			if secure != nil {
				c.secure.Store(&tls.Config{Certificates: certificates})
			}
			w := newWorld(t)
			n := w.add("n1", http.NotFoundHandler(), func(cfg *Config) {
				cfg.Instances[0].Address, cfg.Instances[0].TLS = c.address, secure
			})
			get := func(trace *httptrace.ClientTrace) string {
				r, err := http.NewRequestWithContext(httptrace.WithClientTrace(t.Context(), trace), http.MethodGet, "http://"+c.address, http.NoBody)
				if err != nil {
					t.Error(err)
					return ""
				}
				res, err := n.gate.server.Transports.HTTP1.RoundTrip(r)
				if err != nil {
					t.Error(err)
					return ""
				}
				defer res.Body.Close()
				text, err := io.ReadAll(res.Body)
				if err != nil {
					t.Error(err)
				}
				return string(text)
			}
			sent, second := make(chan struct{}), make(chan string, 1)
			offered := func(error) { // the transport looks for more when this returns
				go func() {
					second <- get(&httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) { close(sent) }})
				}()
				select {
				case <-sent:
				case <-time.After(100 * time.Millisecond): // it waits, as it should
				}
			}
			for i, text := range []string{get(&httptrace.ClientTrace{PutIdleConn: offered}), <-second} {
				if text != "ok" {
					t.Errorf("client %d got %q", i+1, text)
				}
			}
		})
	}
}

// A request that ends each server after one more token does not get them all.
func TestResume_Poison(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if r.URL.Path != chatPath {
				return
			}
			w.Header().Set("Content-Type", "text/event-stream")
			_, _ = fmt.Fprintf(w, "data: {\"id\":\"a\",\"created\":1,\"choices\":[{\"index\":0,\"delta\":{\"content\":\" t%d\"},\"finish_reason\":null}]}\n\n", asked.Add(1))
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}), routed(resume.Any))
		w.serve(n, 7)
		_, text, _ := tryAsk(t, n, http.MethodPost, chatPath, `{"messages":[{"role":"user","content":"hi"}],"stream":true}`) // it breaks off
		if asked.Load() != 3 || !strings.Contains(text, "too many model servers failed while serving this request") ||
			!strings.Contains(text, `data: {"error":{"should_retry":false,"code":"primary_unavailable",`) {
			t.Errorf("%d servers were lost with one request: %s", asked.Load(), text)
		}
	})
}

// Who does not send his request as he should has not met a server that fails.
func TestTally_MalformedUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) }))
		w.serve(n, 7)
		got := raw(t, n, "POST /v1/x HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\nZZ\r\n01234\r\n")
		if !strings.HasPrefix(got, "HTTP/1.1 400 ") {
			t.Errorf("the client got %q", got)
		}
		ask(t, n, http.MethodGet, "/", "")
		n.counts(t, 7, Tally{Requests: 1})
	})
}

// A server that was lost in the middle of a stream has failed, whoever has gone on with it.
func TestTally_Resumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHalfway(t, 10)
		w := newWorld(t)
		n := w.add("n1", h, routed(resume.Same))
		connect(t, n.gate.server.Transports, n.instance.Listener.Addr().String())
		w.serve(n, 7)
		if text, err := interrupted(t, n, chatPath, completion(chatPath, `,"temperature":0`), func() { close(h.die) }); err != nil || !strings.Contains(text, "[DONE]") {
			t.Fatal(err, text)
		}
		n.counts(t, 7, Tally{Requests: 2, Failed: 1})
	})
}

// A small request that was begun while there was room is not lost when others take it.
func TestGather_Promised(t *testing.T) {
	half := strings.Repeat("a", 5000)
	var budget atomic.Int64
	b := &buffer.Body{Source: io.MultiReader(strings.NewReader(half), funcReader(func() { budget.Store(1 << 30) }), strings.NewReader(half)), MaxBody: 1 << 20, MaxInUse: 16000, InUse: &budget}
	if content, ok := b.Gather(10000); !ok || string(content) != half+half {
		t.Errorf("%d bytes, %v", len(content), ok)
	}
}

// funcReader does something when it is read, and is empty.
type funcReader func()

func (f funcReader) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// Who only says that it is a gate cannot keep requests open over HTTP/2.
func TestStranger_EndlessBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", tell("n1", nil))
		w.serve(n, 7)
		body, sender := io.Pipe()
		defer sender.Close()
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+n.address, body)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set(protocol.HeaderPass, "x")
		client := browser(t)
		protocols := new(http.Protocols)
		protocols.SetUnencryptedHTTP2(true)
		client.Transport.(*http.Transport).Protocols = protocols
		res, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if res.StatusCode != http.StatusServiceUnavailable || res.Header.Get(protocol.HeaderOutcome) != protocol.OutcomeNotStarted {
			t.Errorf("it is answered %d %v", res.StatusCode, res.Header)
		}
		until(t, func() error {
			if n := n.gate.requests.Load(); n != 0 {
				return fmt.Errorf("%d requests are under way", n)
			}
			return nil
		})
	})
}
