// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"
)

// Visitor is a client that has one connection, and writes its requests by hand.
type Visitor struct {
	Conn net.Conn
	// Reader buffers Conn.
	Reader *bufio.Reader

	t *testing.T
}

// Visit connects to a node's gate. The connection times out after Patience, and ends with the test.
func Visit(t *testing.T, n *Node) *Visitor {
	t.Helper()
	conn, err := Dial(n.Address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(Patience)); err != nil {
		t.Fatal(err)
	}
	return &Visitor{Conn: conn, Reader: bufio.NewReader(conn), t: t}
}

// VisitAgain is Visit and a first request, so that the next one finds a connection to the instance.
func VisitAgain(t *testing.T, n *Node) *Visitor {
	t.Helper()
	v := Visit(t, n)
	v.Send(RawRequest("GET", "/first", ""))
	res, err := http.ReadResponse(v.Reader, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, res.Body); err != nil {
		t.Fatal(err)
	}
	return v
}

// Send writes text as it is.
func (v *Visitor) Send(text string) {
	v.t.Helper()
	if _, err := io.WriteString(v.Conn, text); err != nil {
		v.t.Fatal(err)
	}
}

// Receives reads a response, whose body must be want. method is that of its request.
func (v *Visitor) Receives(method, want string) *http.Response {
	v.t.Helper()
	res, err := http.ReadResponse(v.Reader, &http.Request{Method: method})
	if err != nil {
		v.t.Fatal(err)
	}
	text, err := io.ReadAll(res.Body)
	if err != nil || string(text) != want {
		v.t.Fatalf("%s %q %v, not %q", res.Status, text, err, want)
	}
	return res
}

// RawRequest returns the text of an HTTP/1.1 request.
func RawRequest(method, path, body string) string {
	return fmt.Sprintf("%s %s HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%s", method, path, len(body), body)
}

// AskRaw sends text on a new connection, and returns all that arrives until the gate closes it.
func AskRaw(t *testing.T, n *Node, text string) string {
	t.Helper()
	conn := Visit(t, n).Conn
	defer func() { _ = conn.Close() }()
	if _, err := io.WriteString(conn, text); err != nil {
		t.Logf("the gate closed while the request was sent: %v", err)
	}
	got, err := io.ReadAll(conn)
	if err != nil && len(got) == 0 {
		t.Fatalf("no response: %v", err)
	}
	return string(got)
}
