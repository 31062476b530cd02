// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate/internal/base/sockets"
)

// Browser returns a client whose connections end with the test.
func Browser(t *testing.T) *http.Client {
	t.Helper()
	transport := &http.Transport{DialContext: DialContext}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: Patience}
}

// H2CClient returns a Browser that speaks HTTP/2 without TLS.
func H2CClient(t *testing.T) *http.Client {
	t.Helper()
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	browser := Browser(t)
	browser.Transport.(*http.Transport).Protocols = protocols
	return browser
}

// DialGRPC returns a connection to a node's gate, which ends with the test.
func DialGRPC(t *testing.T, n *Node) *grpc.ClientConn {
	t.Helper()
	plaintext := grpc.WithTransportCredentials(insecure.NewCredentials())
	conn, err := grpc.NewClient("passthrough:///"+n.Address, plaintext, sockets.GRPCDialer())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// HealthClient returns a client of the gRPC health service behind a node's gate.
func HealthClient(t *testing.T, n *Node) healthpb.HealthClient {
	t.Helper()
	return healthpb.NewHealthClient(DialGRPC(t, n))
}

// Ask sends one request to a node's gate, and reads the whole response. headers are pairs of a name
// and a value.
func Ask(t *testing.T, n *Node, method, path, content string, headers ...string) (*http.Response, string) {
	t.Helper()
	res, text, err := TryAsk(t, n, method, path, content, headers...)
	if err != nil {
		t.Fatal(err)
	}
	return res, text
}

// TryAsk is Ask for a request that may fail. It also returns the beginning of a response that
// breaks off.
func TryAsk(t *testing.T, n *Node, method, path, content string, headers ...string) (*http.Response, string, error) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, "http://"+n.Address+path, strings.NewReader(content))
	if err != nil {
		return nil, "", err
	}
	for i := 0; i+1 < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	res, err := Browser(t).Do(req)
	if err != nil {
		return nil, "", err
	}
	text, err := io.ReadAll(res.Body)
	_ = res.Body.Close()
	return res, string(text), err
}

// OpenStream requests a stream from the Streaming handler, and reads its first line. next is as in
// Lines.
func OpenStream(t *testing.T, n *Node) (res *http.Response, next func() string) {
	t.Helper()
	target := "http://" + n.Address + ChatPath
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, target, strings.NewReader("{}"))
	if err != nil {
		t.Fatal(err)
	}
	res, err = Browser(t).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = res.Body.Close() })
	next = Lines(res.Body)
	if got := next(); got != "data: x" {
		t.Fatal(got)
	}
	return res, next
}

// Lines returns a function that reads the next line. After the last one, it returns "end: " and the
// error.
func Lines(r io.Reader) func() string {
	scanner := bufio.NewScanner(r)
	return func() string {
		if !scanner.Scan() {
			return fmt.Sprintf("end: %v", scanner.Err())
		}
		return scanner.Text()
	}
}

// Interrupted requests a stream, calls interrupt when 1,000 bytes have arrived, and reads the rest.
func Interrupted(t *testing.T, n *Node, path, content string, interrupt func()) (string, error) {
	t.Helper()
	res, err := Browser(t).Post("http://"+n.Address+path, "application/json", strings.NewReader(content))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	first := make([]byte, 1000)
	if _, err := io.ReadFull(res.Body, first); err != nil {
		t.Fatal(err)
	}
	interrupt()
	rest, err := io.ReadAll(res.Body)
	return string(first) + string(rest), err
}

// Senders are clients that request embeddings in the background.
type Senders struct {
	// Responses has those that arrived, with their bodies closed.
	Responses chan *http.Response

	t       *testing.T
	running sync.WaitGroup
}

// NewSenders returns Senders with room for 100 unread responses.
func NewSenders(t *testing.T) *Senders {
	t.Helper()
	return &Senders{Responses: make(chan *http.Response, 100), t: t}
}

// Send starts a request with an API key. Its client leaves when ctx ends.
func (s *Senders) Send(ctx context.Context, n *Node, key, body string) {
	target := "http://" + n.Address + "/v1/embeddings"
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, target, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	req.Header.Set("X-Api-Key", key)
	browser := Browser(s.t)
	s.running.Go(func() {
		if res, err := browser.Do(req); err == nil {
			_ = res.Body.Close()
			s.Responses <- res
		}
	})
}

// Wait returns when all requests have ended.
func (s *Senders) Wait() {
	s.running.Wait()
}
