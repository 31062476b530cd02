// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

// hookedWrites calls before ahead of each write, unless it is nil.
type hookedWrites struct {
	net.Conn
	before func()
}

func (c *hookedWrites) Write(p []byte) (int, error) {
	if c.before != nil {
		c.before()
	}
	return c.Conn.Write(p)
}

// securePair returns a gate's connection with TLS, what it writes to, and its other end.
func securePair(t *testing.T) (*http1Conn, *hookedWrites, *tls.Conn) {
	t.Helper()
	s := httptest.NewTLSServer(http.NotFoundHandler())
	s.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialed, err := dialSocket(t.Context(), new(net.Dialer), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = errors.Join(dialed.Close(), accepted.Close()) })
	_ = accepted.SetDeadline(time.Now().Add(time.Minute))

	below := &hookedWrites{Conn: dialed.(*socket).Conn}
	dialed.(*socket).Conn = below
	client := tls.Client(dialed, &tls.Config{InsecureSkipVerify: true})
	server := tls.Server(accepted, &tls.Config{Certificates: s.TLS.Certificates, SessionTicketsDisabled: true})
	shaken := make(chan error, 1)
	go func() { shaken <- server.Handshake() }()
	if err := errors.Join(client.Handshake(), <-shaken); err != nil {
		t.Fatal(err)
	}
	return &http1Conn{Conn: client, closed: make(chan struct{})}, below, server
}

func TestUpload_TakesOneWriteForSeveralRecords(t *testing.T) {
	conn, below, server := securePair(t)
	writes := 0
	below.before = func() { writes++ }
	received := make(chan []byte)
	go func() {
		all, _ := io.ReadAll(server)
		received <- all
	}()

	body := bytes.Repeat([]byte("0123456789"), 10_000)
	n, err := conn.ReadFrom(io.LimitReader(bytes.NewReader(body), int64(len(body))))
	if n != int64(len(body)) || err != nil || writes != 2 {
		t.Errorf("sent %d bytes with %d writes: %v", n, writes, err)
	}
	_ = conn.Close()
	if got := <-received; !bytes.Equal(got, body) {
		t.Errorf("the server got other bytes: %d of %d", len(got), len(body))
	}
}

func TestUpload_CloseEndsABatch(t *testing.T) {
	conn, below, _ := securePair(t)
	writes := 0
	below.before = func() {
		writes++
		if writes == 1 {
			_ = conn.Close()
		}
	}

	n, err := conn.Write(make([]byte, uploadBytes))
	if n != 0 || err == nil || writes != 1 {
		t.Errorf("sent %d bytes with %d writes: %v", n, writes, err)
	}
}
