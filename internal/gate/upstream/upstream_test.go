// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"bufio"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// A dial that outlasts its request leaves a connection that has had no request. Another gate closes
// such a connection after its header timeout, and a request that is in transit then would be lost.
func TestTransport_DropsAConnectionThatWasNeverUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var servers sync.WaitGroup
		defer servers.Wait()
		through := Transport{newTransport(nil, peerIdle, func(context.Context, string, string) (net.Conn, error) {
			wait.Elapse(time.Second)
			client, server := net.Pipe()
			opened := time.Now()
			servers.Go(func() {
				defer server.Close()
				_, err := http.ReadRequest(bufio.NewReader(server))
				if err == nil && time.Since(opened) < 10*time.Second {
					_, _ = io.WriteString(server, "HTTP/1.1 204 No Content\r\n\r\n")
				}
			})
			return client, nil
		})}
		defer through.CloseIdleConnections()
		post := func(timeout time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://n2/", strings.NewReader("{}"))
			res, err := through.RoundTrip(req)
			if err == nil {
				res.Body.Close()
			}
			return err
		}
		if post(time.Millisecond) == nil {
			t.Fatal("the first request has used its connection")
		}
		wait.Elapse(time.Second + 10*time.Second)
		if err := post(time.Minute); err != nil {
			t.Error(err)
		}
	})
}

func TestPoolName_ChangesWithThePassAndWithTLS(t *testing.T) {
	names := map[string]bool{}
	for _, p := range []routing.Peer{{Pass: "old"}, {Pass: "new"}, {Pass: "new", Certificate: "c"}} {
		names[PoolName(p, "n1")] = true
	}
	if len(names) != 3 {
		t.Errorf("the pools are %v", names)
	}
}

// The transport reports whichever of its reader and writer fails first, so the preface's write must
// fail.
func TestDialGRPC_FailsBeforeTheRequest(t *testing.T) {
	for _, response := range []string{"", "HTTP/1.1 400 Bad Request\r\n\r\n"} {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			_, _ = server.Read(make([]byte, 64))
			_, _ = io.WriteString(server, response)
		}()
		conn, err := dialGRPC(nil, func(context.Context, string, string) (net.Conn, error) { return client, nil })(
			t.Context(),
			"tcp",
			"server",
		)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(conn, "preface"); !errors.Is(err, errNoGRPC) {
			t.Errorf("after %q: %v", response, err)
		}
		_ = conn.Close()
	}
}

func TestPrefaceConn_ServerThatWaitsForTheRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		go func() {
			defer server.Close()
			_, _ = io.CopyN(io.Discard, server, int64(len("preface"+"request")))
			_, _ = io.WriteString(server, "response")
		}()
		conn := &prefaceConn{Conn: client, reader: bufio.NewReader(client)}
		for _, part := range []string{"preface", "request"} {
			if _, err := io.WriteString(conn, part); err != nil {
				t.Fatalf("writing the %s: %v", part, err)
			}
		}
		if got, err := io.ReadAll(conn); string(got) != "response" || err != nil {
			t.Errorf("read %q, %v", got, err)
		}
	})
}

func TestEarlyAnswer_WinsOverWriteError(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close")
		w.WriteHeader(http.StatusUnauthorized)
		_ = http.NewResponseController(w).Flush()
	}))
	defer server.Close()
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return &brokenPipe{Conn: conn, failed: make(chan struct{})}, err
	}
	for _, transport := range []http.RoundTripper{Transport{newTransport(nil, time.Hour, dial)}} {
		res, err := (&http.Client{Transport: transport}).Post(server.URL, "text/plain",
			strings.NewReader(strings.Repeat("x", buffer.SmallBody)))
		if err != nil {
			t.Fatalf("%T: %v", transport, err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusUnauthorized {
			t.Errorf("%T: status %d", transport, res.StatusCode)
		}
	}
}

// Records that arrive together are read together, and an incomplete one neither delays them nor is
// lost.
func TestUpstream_ReadsBufferedRecords(t *testing.T) {
	s := httptest.NewTLSServer(http.NotFoundHandler())
	certificates := s.TLS.Certificates
	s.Close()
	l, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	socket, err := dialSocket(t.Context(), new(net.Dialer), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	_ = socket.SetDeadline(time.Now().Add(time.Minute))
	cork := &corked{Conn: accepted}
	server, shaken := tls.Server(cork, &tls.Config{
		Certificates:           certificates,
		SessionTicketsDisabled: true,
	}), make(chan error, 1)
	go func() { shaken <- server.Handshake() }()
	secure, err := handshake(t.Context(), socket, &tls.Config{InsecureSkipVerify: true})
	if err = errors.Join(err, <-shaken); err != nil {
		t.Fatal(err)
	}
	cork.hold = true
	for _, record := range []string{"a", "b", "c"} {
		_, _ = io.WriteString(server, record)
	}
	c, split, p := &http1Conn{Conn: secure}, len(cork.kept)-3, make([]byte, 10)
	for i, part := range [][]byte{cork.kept[:split], cork.kept[split:]} {
		_, _ = accepted.Write(part)
		if n, err := c.Read(p); err != nil || string(p[:n]) != []string{"ab", "c"}[i] {
			t.Errorf("read %d: %q, %v", i, p[:n], err)
		}
	}
}

// brokenPipe fails every write after the first, and lets reads through only after that.
type brokenPipe struct {
	net.Conn
	writes int
	failed chan struct{}
}

func (c *brokenPipe) Write(p []byte) (int, error) {
	c.writes++
	if c.writes == 1 {
		return c.Conn.Write(p)
	}
	close(c.failed)
	return 0, syscall.EPIPE
}

func (c *brokenPipe) Read(p []byte) (int, error) {
	<-c.failed
	return c.Conn.Read(p)
}

// corked keeps what is written while hold is set.
type corked struct {
	net.Conn
	hold bool
	kept []byte
}

func (c *corked) Write(p []byte) (int, error) {
	if !c.hold {
		return c.Conn.Write(p)
	}
	c.kept = append(c.kept, p...)
	return len(p), nil
}

func TestPinned_AcceptsOneCertificate(t *testing.T) {
	sum := sha256.Sum256([]byte("ours"))
	verify := pinned(string(sum[:]), "h2").VerifyPeerCertificate
	if verify([][]byte{[]byte("ours")}, nil) != nil ||
		verify([][]byte{[]byte("other"), []byte("ours")}, nil) == nil ||
		verify(nil, nil) == nil {
		t.Error("the wrong certificate is accepted, or the right one refused")
	}
}
