// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
)

// TestHold_ForNobody: a request is not carried out when its client has left, whether it has a body or not.
func TestHold_ForNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n1 := w.add("n1", tell("n1", nil))
		for _, content := range []string{"", `{"prompt":"x"}`} {
			ctx, leave := context.WithCancel(t.Context())
			req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+n1.address+"/", strings.NewReader(content))
			if err != nil {
				t.Fatal(err)
			}
			gone := make(chan error, 1)
			client := browser(t)
			go func() {
				_, err := client.Do(req)
				gone <- err
			}()
			held := func(want int64) func() error {
				return func() error {
					if n := n1.gate.client.Held(); n != want {
						return fmt.Errorf("%d are held, not %d", n, want)
					}
					return nil
				}
			}
			until(t, held(1))
			leave()
			if err := <-gone; !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
			until(t, held(0))
		}
	})
}

// TestAnswerThatEndsWithItsConnection does not look whole when it is not known to be.
func TestAnswerThatEndsWithItsConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		l := listen(t)
		defer l.Close()
		done := make(chan struct{})
		go func() {
			defer close(done)
			c, err := l.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			_, _ = http.ReadRequest(bufio.NewReader(c))
			fmt.Fprint(c, "HTTP/1.0 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: half\n\n")
		}()
		n1 := w.add("n1", tell("n1", nil), func(c *Config) { c.Instances[0].Address = l.Addr().String() })
		w.serve(n1, 7)
		res, text, err := tryAsk(t, n1, "GET", "/", "")
		if err != nil || text != "data: half\n\n" || len(res.TransferEncoding) != 0 || !res.Close {
			t.Errorf("%q, %v, %v: an end that proves nothing became one of chunks", text, res.TransferEncoding, err)
		}
		<-done
	})
}

// takeOver is a server that speaks WebSocket, or what looks like it, and says what it is told.
var takeOver = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
	c, b, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer c.Close()
	fmt.Fprint(b, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	_ = b.Flush()
	_, _ = io.Copy(c, b)
})

// webSocket is a client of takeOver behind another gate.
func webSocket(t *testing.T) (entry *node, c net.Conn, r *bufio.Reader) {
	t.Helper()
	w := newWorld(t)
	n1 := w.add("n1", takeOver)
	entry = w.add("n2", nil)
	w.serve(n1, 7)
	c, err := dial(entry.address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	r = bufio.NewReader(c)
	res, err := http.ReadResponse(r, nil)
	if err != nil || res.StatusCode != http.StatusSwitchingProtocols {
		t.Fatal(res, err)
	}
	return entry, c, r
}

// TestRun_EndsWhatWasTakenOver, such as WebSockets.
func TestRun_EndsWhatWasTakenOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		entry, c, r := webSocket(t)
		entry.stop()
		_ = c.SetReadDeadline(time.Now().Add(20 * time.Second))
		if _, err := io.Copy(io.Discard, r); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Error("it is still open")
		}
	})
}

// A gate that stops lets WebSockets finish, as it does requests.
func TestShutdown_WebSocket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		entry, c, _ := webSocket(t)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := entry.gate.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("while one is open: %v", err)
		}
		_ = c.Close()
		if err := entry.gate.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A client that uses its connection again just when the gate stops gets its answer, and hears that it is the last one.
func TestShutdown_LastCall(t *testing.T) {
	cert := certificate()
	for _, c := range []struct {
		name, path, answer string
		secure             bool
	}{{"plain", "/", "POST / 1", false}, {"lent to net/http", "/%34", "POST /4 1", false}, {"TLS", "/", "POST / 1", true}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				n := w.add("n1", echo, func(cfg *Config) {
					cfg.lastCall = patienceOfTests
					if c.secure {
						cfg.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
					}
				})
				w.serve(n, 7)
				v := visit(t, n)
				if c.secure {
					v.conn = tls.Client(v.conn, &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS12})
					v.in = bufio.NewReader(v.conn)
				}
				v.send(rawRequest("POST", c.path, "1"))
				v.receives("POST", c.answer)
				ended := make(chan error, 1)
				go func() { ended <- n.gate.Shutdown(context.Background()) }()
				until(t, func() error {
					if conn, err := dial(n.address); err == nil {
						return errors.Join(errors.New("it takes connections"), conn.Close())
					}
					return nil
				})
				v.send(rawRequest("POST", c.path, "2"))
				if res := v.receives("POST", c.answer); !res.Close {
					t.Error("the client may send more")
				}
				_ = v.conn.Close()
				if err := <-ended; err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// Clients that speak HTTP/2 hear soon that a gate stops, however long others are answered.
func TestShutdown_HTTP2(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun, more := make(chan struct{}), make(chan struct{})
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			close(begun)
			<-more
		}))
		w.serve(n, 7)
		busy := visit(t, n)
		busy.send(rawRequest("GET", "/", ""))
		<-begun
		conn, err := dial(n.address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(patienceOfTests))
		_, _ = io.WriteString(conn, http2.ClientPreface)
		f := http2.NewFramer(conn, conn)
		_ = f.WriteSettings()
		ended := make(chan error, 1)
		for told := false; !told; {
			frame, err := f.ReadFrame()
			if err != nil {
				t.Error(err)
				break
			}
			switch frame.Header().Type {
			case http2.FrameSettings:
				if s := frame.(*http2.SettingsFrame); !s.IsAck() { // the connection is that of net/http
					go func() { ended <- n.gate.Shutdown(context.Background()) }()
				}
			case http2.FrameGoAway:
				told = true
			}
		}
		close(more)
		busy.receives("GET", "")
		_ = conn.Close()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// A client that is told that its connection ends sends its next request again on another: it must not be done here, too.
func TestShutdown_NextRequest(t *testing.T) {
	for _, path := range []string{"/short", "/chunks"} {
		t.Run(path, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int64
				begun, more := make(chan struct{}, 9), make(chan struct{})
				w := newWorld(t)
				n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if calls.Add(1) > 1 {
						begun <- struct{}{}
						<-more
					}
					_, _ = io.WriteString(w, "done")
					if r.URL.Path == "/chunks" {
						_ = http.NewResponseController(w).Flush()
					}
				}))
				w.serve(n, 7)
				v := visitAgain(t, n)
				v.send(rawRequest("POST", path, "") + rawRequest("POST", path, ""))
				<-begun
				ended := make(chan error, 1)
				go func() { ended <- n.gate.Shutdown(context.Background()) }()
				until(t, func() error {
					if !n.gate.front.Stopping.Load() {
						return errors.New("it has not begun to end")
					}
					return nil
				})
				close(more)
				if res := v.receives("POST", "done"); !res.Close {
					t.Error("the client may send more")
				}
				if err := <-ended; err != nil || calls.Load() != 2 {
					t.Errorf("%v, and the instance has got %d requests", err, calls.Load()-1)
				}
			})
		})
	}
}

// Shutdown closes what is idle, and lets what runs finish.
func TestShutdown_IdleAndBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun, more := make(chan struct{}), make(chan struct{})
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/" {
				begun <- struct{}{}
				<-more
			}
			_, _ = io.WriteString(w, "done")
			if r.URL.Path == "/chunks" {
				_ = http.NewResponseController(w).Flush()
			}
		}))
		connect(t, n.gate.server.Transports, n.instance.Listener.Addr().String())
		w.serve(n, 7)
		idle, busy, chunks := visit(t, n), visit(t, n), visit(t, n)
		idle.send(rawRequest("GET", "/", ""))
		idle.receives("GET", "done")
		busy.send(rawRequest("GET", "/long", ""))
		chunks.send(rawRequest("GET", "/chunks", ""))
		<-begun
		<-begun
		ended := make(chan error, 1)
		go func() { ended <- n.gate.Shutdown(context.Background()) }()
		if _, err := idle.in.ReadByte(); err == nil {
			t.Error("an idle connection gets more")
		}
		select {
		case err := <-ended:
			t.Errorf("it did not wait: %v", err)
		default:
		}
		close(more)
		for _, v := range []*visitor{busy, chunks} {
			if res := v.receives("GET", "done"); !res.Close {
				t.Error("the client may send more")
			}
		}
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// A gate that ends does not wait for the answer to a request that it was about to send.
func TestRun_EndsBeforeRequestIsSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, answer := newPausing(), make(chan struct{})
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/long" {
				<-answer
			}
			_, _ = io.WriteString(w, "done")
		}), p.in)
		w.serve(n, 7)
		v := visit(t, n)
		v.send(rawRequest("GET", "/", ""))
		v.receives("GET", "done")
		p.next.Store(1)
		v.send(rawRequest("GET", "/long", ""))
		<-p.here
		ended := make(chan struct{})
		go func() { n.stop(); close(ended) }()
		if _, err := v.in.ReadByte(); err == nil {
			t.Error("the client gets more")
		}
		close(p.onward)
		select {
		case <-ended:
		case <-time.After(patienceOfTests):
			t.Error("the gate waits for an answer that nobody gets")
		}
		close(answer)
		<-ended
	})
}

// A gate that ends does not wait for an instance that works on.
func TestRun_EndsWhatRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := make(chan struct{})
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			begun <- struct{}{}
			<-r.Context().Done()
		}))
		connect(t, n.gate.server.Transports, n.instance.Listener.Addr().String())
		w.serve(n, 7)
		visit(t, n).send(rawRequest("POST", "/", ""))
		<-begun
		ended := make(chan struct{})
		go func() { n.stop(); close(ended) }()
		select {
		case <-ended:
		case <-time.After(patienceOfTests):
			t.Error("it waits")
			n.instance.CloseClientConnections()
			<-ended
		}
	})
}
