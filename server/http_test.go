// SPDX-License-Identifier: Apache-2.0

package server_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/server"
)

func TestHandler_Statuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		check := func(err error, want int) {
			w := httptest.NewRecorder()
			handler := n.Handler(func(http.ResponseWriter, *http.Request, *server.Lease) error { return err })
			handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
			if w.Code != want || strings.Contains(w.Body.String(), "secret") {
				t.Errorf("error %v gives %d %s, want %d", err, w.Code, w.Body, want)
			}
		}
		check(nil, 503)
		n.want(n.promote(1), nil)
		check(nil, 200)
		check(hastate.ErrInvalid, 400)
		check(hastate.ErrNotFound, 404)
		check(hastate.ErrConflict, 409)
		check(hastate.ErrNoLeader, 503)
		check(errors.New("secret"), 500)
	})
}

// post sends the headers of a request whose body never follows, and returns the connection.
func (n *node) post(length int, handler http.Handler) net.Conn {
	listener, err := sockets.Listen("127.0.0.1:0")
	n.want(err, nil)
	web := &http.Server{Handler: handler}
	go func() { _ = web.Serve(listener) }()
	conn, err := sockets.Dial(n.t.Context(), &net.Dialer{}, listener.Addr().String())
	n.want(err, nil)
	n.t.Cleanup(func() { _ = errors.Join(conn.Close(), web.Close()) })
	fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: %d\r\n\r\n", length)
	return conn
}

func TestHandler_AbortsAResponseAfterAFreeze(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		n.want(n.promote(1), nil)
		conn := n.post(0, n.Handler(func(w http.ResponseWriter, _ *http.Request, _ *server.Lease) error {
			for _, text := range []string{"early", "late"} {
				fmt.Fprint(w, text)
				w.(http.Flusher).Flush()
				n.clock.Advance(leaseTime)
			}
			return nil
		}))
		if got, _ := io.ReadAll(conn); !strings.HasSuffix(string(got), "early\r\n") {
			t.Errorf("got %q, want one chunk and no end", got)
		}
	})
}

func TestHandler_SlowClientDoesNotDelayADemotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		n.want(n.promote(1), nil)
		conn := n.post(10, n.Handler(func(_ http.ResponseWriter, r *http.Request, _ *server.Lease) error {
			_, err := io.ReadAll(r.Body)
			return err
		}))
		wait.Elapse(time.Second) // until the handler reads
		n.want(n.demote(1), nil)
		if got, _ := io.ReadAll(conn); !bytes.HasPrefix(got, []byte("HTTP/1.1 500")) ||
			!bytes.Contains(got, []byte("X-Should-Retry: false")) || bytes.Contains(got, []byte("Retry-After")) {
			t.Errorf("got %q", got)
		}
	})
}

func TestHandler_HijackedConnectionEndsWithTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		n.want(n.promote(1), nil)
		conn := n.post(0, n.Handler(func(w http.ResponseWriter, _ *http.Request, _ *server.Lease) error {
			if _, ok := w.(http.Hijacker); !ok {
				t.Error("the response is no http.Hijacker, which WebSocket libraries need")
			}
			socket, buffered, err := http.NewResponseController(w).Hijack()
			if err != nil {
				return err
			}
			for _, text := range []string{"early ", "late "} {
				fmt.Fprint(buffered, text)
				_ = buffered.Flush()
				fmt.Fprint(socket, text)
				n.clock.Advance(leaseTime)
			}
			return nil
		}))
		n.want(conn.SetReadDeadline(time.Now().Add(time.Minute)), nil)
		if got, err := io.ReadAll(conn); string(got) != "early early " || err != nil {
			t.Errorf("got %q, %v; want only the early writes, and then the end", got, err)
		}
	})
}

func TestHandler_RemovesUploadedFiles(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	n := newNode(t, server.Config{})
	n.want(n.promote(1), nil)
	body := "--b\r\nContent-Disposition: form-data; name=a; filename=a\r\n\r\naudio\r\n--b--\r\n"
	request := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body))
	request.Header.Set("Content-Type", "multipart/form-data; boundary=b")
	wantFiles := func(want int) {
		if files, err := os.ReadDir(dir); len(files) != want || err != nil {
			t.Errorf("got files %v, %v; want %d", files, err, want)
		}
	}
	handler := n.Handler(func(_ http.ResponseWriter, r *http.Request, _ *server.Lease) error {
		n.want(r.ParseMultipartForm(1), nil)
		wantFiles(1)
		return nil
	})
	handler.ServeHTTP(httptest.NewRecorder(), request)
	wantFiles(0)
}
