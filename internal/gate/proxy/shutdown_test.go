// SPDX-License-Identifier: Apache-2.0

package proxy_test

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
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// webSocket is a client of gatetest.TakeOver behind another gate.
func webSocket(t *testing.T) (entry *gatetest.Node, c net.Conn, r *bufio.Reader) {
	t.Helper()
	w := gatetest.NewWorld(t)
	n1 := w.Add("n1", gatetest.TakeOver)
	entry = w.Add("n2", nil)
	w.Serve(n1, 7)
	c, err := gatetest.Dial(entry.Address)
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
		entry.Stop()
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
		if err := entry.Gate.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("while one is open: %v", err)
		}
		_ = c.Close()
		if err := entry.Gate.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A client that uses its connection again just when the gate stops gets its answer, and hears that
// it is the last one.
func TestShutdown_LastCall(t *testing.T) {
	cert := certificate()
	for _, c := range []struct {
		name, path, answer string
		secure             bool
	}{
		{"plain", "/", "POST / 1", false},
		{"lent to net/http", "/%34", "POST /4 1", false},
		{"TLS", "/", "POST / 1", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				n := w.Add("n1", gatetest.Echo, func(cfg *proxy.Config) {
					cfg.SetLastCall(gatetest.Patience)
					if c.secure {
						cfg.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
					}
				})
				w.Serve(n, 7)
				v := gatetest.Visit(t, n)
				if c.secure {
					v.Conn = tls.Client(v.Conn, &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS12})
					v.Reader = bufio.NewReader(v.Conn)
				}
				v.Send(gatetest.RawRequest("POST", c.path, "1"))
				v.Receives("POST", c.answer)
				ended := make(chan error, 1)
				go func() { ended <- n.Gate.Shutdown(context.Background()) }()
				gatetest.Until(t, func() error {
					if conn, err := gatetest.Dial(n.Address); err == nil {
						return errors.Join(errors.New("it takes connections"), conn.Close())
					}
					return nil
				})
				v.Send(gatetest.RawRequest("POST", c.path, "2"))
				if res := v.Receives("POST", c.answer); !res.Close {
					t.Error("the client may send more")
				}
				_ = v.Conn.Close()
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
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			close(begun)
			<-more
		}))
		w.Serve(n, 7)
		busy := gatetest.Visit(t, n)
		busy.Send(gatetest.RawRequest("GET", "/", ""))
		<-begun
		conn, err := gatetest.Dial(n.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(gatetest.Patience))
		_, _ = io.WriteString(conn, http2.ClientPreface)
		f := http2.NewFramer(conn, conn)
		_ = f.WriteSettings()
		ended := make(chan error, 1)
		told := false
		for !told {
			frame, err := f.ReadFrame()
			if err != nil {
				t.Error(err)
				break
			}
			switch frame.Header().Type {
			case http2.FrameSettings:
				if s := frame.(*http2.SettingsFrame); !s.IsAck() { // the connection is that of net/http
					go func() { ended <- n.Gate.Shutdown(context.Background()) }()
				}
			case http2.FrameGoAway:
				told = true
			}
		}
		close(more)
		busy.Receives("GET", "")
		_ = conn.Close()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// A client that is told that its connection ends sends its next request again on another: it must
// not be done here, too.
func TestShutdown_NextRequest(t *testing.T) {
	for _, path := range []string{"/short", "/chunks"} {
		t.Run(path, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int64
				begun, more := make(chan struct{}, 9), make(chan struct{})
				w := gatetest.NewWorld(t)
				n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if calls.Add(1) > 1 {
						begun <- struct{}{}
						<-more
					}
					_, _ = io.WriteString(w, "done")
					if r.URL.Path == "/chunks" {
						_ = http.NewResponseController(w).Flush()
					}
				}))
				w.Serve(n, 7)
				v := gatetest.VisitAgain(t, n)
				v.Send(gatetest.RawRequest("POST", path, "") + gatetest.RawRequest("POST", path, ""))
				<-begun
				ended := make(chan error, 1)
				go func() { ended <- n.Gate.Shutdown(context.Background()) }()
				gatetest.Until(t, func() error {
					if !n.Gate.Stopping() {
						return errors.New("it has not begun to end")
					}
					return nil
				})
				close(more)
				if res := v.Receives("POST", "done"); !res.Close {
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
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/" {
				begun <- struct{}{}
				<-more
			}
			_, _ = io.WriteString(w, "done")
			if r.URL.Path == "/chunks" {
				_ = http.NewResponseController(w).Flush()
			}
		}))
		n.ConnectInstance(t)
		w.Serve(n, 7)
		idle, busy, chunks := gatetest.Visit(t, n), gatetest.Visit(t, n), gatetest.Visit(t, n)
		idle.Send(gatetest.RawRequest("GET", "/", ""))
		idle.Receives("GET", "done")
		busy.Send(gatetest.RawRequest("GET", "/long", ""))
		chunks.Send(gatetest.RawRequest("GET", "/chunks", ""))
		<-begun
		<-begun
		ended := make(chan error, 1)
		go func() { ended <- n.Gate.Shutdown(context.Background()) }()
		if _, err := idle.Reader.ReadByte(); err == nil {
			t.Error("an idle connection gets more")
		}
		select {
		case err := <-ended:
			t.Errorf("it did not wait: %v", err)
		default:
		}
		close(more)
		for _, v := range []*gatetest.Visitor{busy, chunks} {
			if res := v.Receives("GET", "done"); !res.Close {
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
		p, answer := gatetest.NewPausing(), make(chan struct{})
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/long" {
				<-answer
			}
			_, _ = io.WriteString(w, "done")
		}), p.In)
		w.Serve(n, 7)
		v := gatetest.Visit(t, n)
		v.Send(gatetest.RawRequest("GET", "/", ""))
		v.Receives("GET", "done")
		p.Next.Store(1)
		v.Send(gatetest.RawRequest("GET", "/long", ""))
		<-p.Here
		ended := make(chan struct{})
		go func() {
			n.Stop()
			close(ended)
		}()
		if _, err := v.Reader.ReadByte(); err == nil {
			t.Error("the client gets more")
		}
		close(p.Onward)
		select {
		case <-ended:
		case <-time.After(gatetest.Patience):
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
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			begun <- struct{}{}
			<-r.Context().Done()
		}))
		n.ConnectInstance(t)
		w.Serve(n, 7)
		gatetest.Visit(t, n).Send(gatetest.RawRequest("POST", "/", ""))
		<-begun
		ended := make(chan struct{})
		go func() {
			n.Stop()
			close(ended)
		}()
		select {
		case <-ended:
		case <-time.After(gatetest.Patience):
			t.Error("it waits")
			n.Instance.CloseClientConnections()
			<-ended
		}
	})
}
