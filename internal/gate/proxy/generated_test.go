// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// This file has what the tests with generated requests share.

// generatedSeeds returns the seeds for one of a test's four setups. The full run has 100,000.
func generatedSeeds(setup int) (first, end uint64) {
	count := uint64(exhaustive.Sample(150, exhaustive.Pick(1500, 25_000)))
	return uint64(setup) << 32, uint64(setup)<<32 + count
}

// dice makes the choices for one seed.
type dice struct{ *rand.Rand }

func newDice(seed uint64) dice { return dice{rand.New(rand.NewPCG(seed, 0))} }

func (d dice) oneOf(options ...string) string { return options[d.IntN(len(options))] }

func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

// rawRequest is a request as its client writes it. net/http would correct some of it.
type rawRequest struct {
	method string
	target string
	header http.Header
	body   string
	// chunked is set if the body has no declared length.
	chunked bool
	// trailer needs chunked.
	trailer http.Header
	// http2 is set for HTTP/2 without TLS.
	http2 bool
}

// rawResponse is what a client gets.
type rawResponse struct {
	status  int
	header  http.Header
	body    string
	trailer http.Header
}

// publicHost is the Host of each rawRequest.
const publicHost = "models.example:7080"

func (r rawRequest) String() string {
	return fmt.Sprintf(
		"%s %s (chunked %v, HTTP/2 %v) %q %.300q",
		r.method,
		r.target,
		r.chunked,
		r.http2,
		r.header,
		r.body,
	)
}

// send uses a new connection. After an upgrade, the response's body is the echo of a line.
func (r rawRequest) send(t *testing.T, address string) rawResponse {
	t.Helper()
	if r.http2 {
		return r.sendHTTP2(t, address)
	}
	conn, err := gatetest.Dial(address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	go func() { _, _ = conn.Write(r.wire()) }() // a refusal may come before the end

	reader := bufio.NewReader(conn)
	res, err := http.ReadResponse(reader, &http.Request{Method: r.method})
	for err == nil && res.StatusCode == http.StatusContinue {
		res, err = http.ReadResponse(reader, &http.Request{Method: r.method})
	}
	if err != nil {
		t.Fatalf("%v: %v", r, err)
	}
	if res.StatusCode == http.StatusSwitchingProtocols {
		_, _ = io.WriteString(conn, "ping\n")
		echo, _ := reader.ReadString('\n')
		res.Body = io.NopCloser(strings.NewReader(echo))
	}
	return r.read(t, res)
}

func (r rawRequest) wire() []byte {
	var wire bytes.Buffer
	fmt.Fprintf(&wire, "%s %s HTTP/1.1\r\nHost: %s\r\n", r.method, r.target, publicHost)
	_ = r.header.Write(&wire)
	if !r.chunked {
		if r.body != "" {
			fmt.Fprintf(&wire, "Content-Length: %d\r\n", len(r.body))
		}
		wire.WriteString("\r\n" + r.body)
		return wire.Bytes()
	}

	for name := range r.trailer {
		fmt.Fprintf(&wire, "Trailer: %s\r\n", name)
	}
	wire.WriteString("Transfer-Encoding: chunked\r\n\r\n")
	for chunk := range slices.Chunk([]byte(r.body), 7000) {
		fmt.Fprintf(&wire, "%x\r\n%s\r\n", len(chunk), chunk)
	}
	wire.WriteString("0\r\n")
	_ = r.trailer.Write(&wire)
	wire.WriteString("\r\n")
	return wire.Bytes()
}

func (r rawRequest) sendHTTP2(t *testing.T, address string) rawResponse {
	t.Helper()
	path, query, hasQuery := strings.Cut(r.target, "?")
	req := &http.Request{
		Method:  r.method,
		URL:     &url.URL{Scheme: "http", Host: address, Opaque: path, RawQuery: query, ForceQuery: hasQuery},
		Host:    publicHost,
		Header:  r.header.Clone(),
		Trailer: r.trailer,
	}
	if r.body != "" {
		req.Body = io.NopCloser(strings.NewReader(r.body))
	}
	if !r.chunked {
		req.ContentLength = int64(len(r.body))
	}

	transport := &http.Transport{DialContext: gatetest.DialContext, DisableCompression: true}
	transport.Protocols = new(http.Protocols)
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	res, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatalf("%v: %v", r, err)
	}
	return r.read(t, res)
}

func (r rawRequest) read(t *testing.T, res *http.Response) rawResponse {
	t.Helper()
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatalf("%v: %v", r, err)
	}
	return rawResponse{status: res.StatusCode, header: res.Header, body: string(body), trailer: res.Trailer}
}

func gzipText(text string) string {
	var compressed strings.Builder
	writer, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed)
	_, _ = io.WriteString(writer, text)
	_ = writer.Close()
	return compressed.String()
}
