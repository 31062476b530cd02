// SPDX-License-Identifier: Apache-2.0

package downstream

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// idleServer has one client, and the test decides when idle connections are dismissed.
type idleServer struct {
	*listener
	t      *testing.T
	client net.Conn
	served atomic.Int64
}

func startIdleServer(t *testing.T, secure bool, protocol string) *idleServer {
	t.Helper()
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &idleServer{listener: newListener(tcp, 2), t: t}
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.served.Add(1)
		if r.URL.Path == "/refused" {
			w.Header().Set("Connection", "close")
			ConnOf(r).Linger(time.Hour)
		}
	})
	server := NewHTTP(handler, time.Hour, slog.New(slog.DiscardHandler))
	t.Cleanup(func() { _ = server.Close() })

	dial := new(net.Dialer).DialContext
	if secure {
		withCertificate := httptest.NewTLSServer(nil)
		withCertificate.Close()
		server.TLSConfig = &tls.Config{Certificates: withCertificate.TLS.Certificates}
		dial = (&tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}}}).DialContext
		go func() { _ = server.ServeTLS(s.listener, "", "") }()
	} else {
		go func() { _ = server.Serve(s.listener) }()
	}
	if s.client, err = dial(context.Background(), "tcp", tcp.Addr().String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.client.Close() })
	_ = s.client.SetDeadline(time.Now().Add(time.Minute))
	return s
}

// holds waits until the server has the client's connection, and a condition holds for that.
func (s *idleServer) holds(condition func(*Conn) bool) {
	s.t.Helper()
	wait.Until(s.t, time.Minute, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		for conn := range s.open {
			conn.mu.Lock()
			defer conn.mu.Unlock()
			if condition(conn) {
				return nil
			}
		}
		return errors.New("no such connection")
	})
}

// checkIdle waits until the connection is idle and has not been checked, and then checks it.
func (s *idleServer) checkIdle(times int) {
	s.t.Helper()
	s.holds(func(conn *Conn) bool { return conn.idle && conn.idleChecks == 0 })
	for range times {
		s.dismissIdle(http.Header{"Why": {"crowded"}})
	}
}

func (s *idleServer) send(text string) {
	s.t.Helper()
	if _, err := io.WriteString(s.client, text); err != nil {
		s.t.Fatal(err)
	}
}

func (s *idleServer) ask(text string) *http.Response {
	s.t.Helper()
	s.send(text)
	res, err := http.ReadResponse(bufio.NewReader(s.client), nil)
	if err != nil {
		s.t.Fatal(err)
	}
	_ = res.Body.Close()
	return res
}

func (s *idleServer) awaitClose() {
	s.t.Helper()
	wait.Until(s.t, time.Minute, func() error {
		s.dismissIdle(nil)
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.open) > 0 {
			return errors.New("the connection is open")
		}
		return nil
	})
}

const post = "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\nx"

func TestDismissIdle_RefusesTheNextRequest(t *testing.T) {
	for name, secure := range map[string]bool{"plaintext": false, "TLS": true} {
		t.Run(name, func(t *testing.T) {
			s := startIdleServer(t, secure, "http/1.1")
			for range 3 {
				if res := s.ask(post); res.StatusCode != http.StatusOK { //nolint:bodyclose // ask does
					t.Fatalf("a connection in use got %s", res.Status)
				}
				s.checkIdle(1)
			}
			s.dismissIdle(http.Header{"Why": {"crowded"}})

			res := s.ask(post) //nolint:bodyclose // ask does
			if res.StatusCode != http.StatusRequestTimeout || !res.Close || res.Header.Get("Why") != "crowded" {
				t.Errorf("the request got %s with %v", res.Status, res.Header)
			}
			s.awaitClose() // although the client keeps its end open
			if served := s.served.Load(); served != 3 {
				t.Errorf("%d requests have run", served)
			}
		})
	}
}

func TestDismissIdle_ServesAnHTTP2RequestInTransit(t *testing.T) {
	for name, secure := range map[string]bool{"plaintext": false, "TLS": true} {
		t.Run(name, func(t *testing.T) {
			s := startIdleServer(t, secure, "h2")
			frames := http2.NewFramer(s.client, s.client)
			await := func(kind http2.FrameType) http2.Frame {
				for {
					frame, err := frames.ReadFrame()
					if err != nil {
						t.Fatalf("no %v: %v", kind, err)
					}
					if frame.Header().Type == kind {
						return frame
					}
				}
			}
			get := func(stream uint32) {
				const getRoot = "\x82\x86\x84\x01\x01h" // HPACK for GET http://h/
				_ = frames.WriteHeaders(http2.HeadersFrameParam{
					StreamID: stream, BlockFragment: []byte(getRoot), EndStream: true, EndHeaders: true,
				})
				await(http2.FrameHeaders)
			}
			s.send(http2.ClientPreface)
			_ = frames.WriteSettings()
			get(1)

			s.checkIdle(2)
			if away := await(http2.FrameGoAway).(*http2.GoAwayFrame); away.ErrCode != http2.ErrCodeNo {
				t.Errorf("the connection ends with %v", away.ErrCode)
			}
			get(3)
			s.awaitClose()
		})
	}
}

// A client may read its refusal only after it has sent its whole upload.
func TestDismissIdle_KeepsARefusedUploadWhileItArrives(t *testing.T) {
	s := startIdleServer(t, false, "")
	s.send("POST /refused HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 10000000\r\n\r\n")
	s.send(strings.Repeat("x", 300<<10)) // net/http reads 256 KiB itself
	s.holds(func(conn *Conn) bool { return conn.dismissed })
	for range 3 {
		s.send("x")
		s.checkIdle(1)
	}
	if res := s.ask("x"); !res.Close { //nolint:bodyclose // ask does
		t.Errorf("the upload got %s with %v", res.Status, res.Header)
	}
	s.awaitClose()
}
