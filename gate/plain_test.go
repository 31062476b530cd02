// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"bytes"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
)

const post = "POST /v1/x?a=b HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n"

func TestPlainRequest(t *testing.T) {
	for name, c := range map[string]struct {
		text   string
		form   form
		simple bool
	}{
		"a request":                  {post + "\r\nhi", isPlain, true},
		"its body is on the way":     {post + "\r\n", isPlain, true},
		"no body":                    {"GET / HTTP/1.1\r\nHost: h\r\n\r\n", isPlain, true},
		"no end of the head":         {post, partial, false},
		"nothing":                    {"", partial, false},
		"HEAD":                       {"HEAD / HTTP/1.1\r\nHost: h\r\n\r\n", isPlain, false},
		"an encoded path":            {"GET /a%2Fb HTTP/1.1\r\nHost: h\r\n\r\n", isPlain, false},
		"a path with steps":          {"GET /a/../b HTTP/1.1\r\nHost: h\r\n\r\n", isPlain, false},
		"a long body":                {"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 16385\r\n\r\n", isPlain, false},
		"a long head":                {"GET / HTTP/1.1\r\nHost: h\r\nA: " + strings.Repeat("x", plainHead), unclear, false},
		"two lengths":                {post + "Content-Length: 2\r\n\r\nhi", unclear, false},
		"a length with a sign":       {"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: +2\r\n\r\nhi", unclear, false},
		"chunks":                     {post + "Transfer-Encoding: chunked\r\n\r\n", unclear, false},
		"a folded line":              {"GET / HTTP/1.1\r\nHost: h\r\nA: b\r\n c\r\n\r\n", unclear, false},
		"a line that ends early":     {"GET / HTTP/1.1\r\nHost: h\r\nA: b\nTransfer-Encoding: chunked\r\n\r\n", unclear, false},
		"a space before the colon":   {"GET / HTTP/1.1\r\nHost: h\r\nA : b\r\n\r\n", unclear, false},
		"two hosts":                  {"GET / HTTP/1.1\r\nHost: h\r\nHost: i\r\n\r\n", unclear, false},
		"an odd host":                {"GET / HTTP/1.1\r\nHost: a/b\r\n\r\n", unclear, false},
		"no name":                    {post + ": a\r\n\r\nhi", unclear, false},
		"the longest simple body":    {"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 16384\r\n\r\n", isPlain, true},
		"an odd query":               {"GET /?a;b HTTP/1.1\r\nHost: h\r\n\r\n", isPlain, false},
		"an empty step":              {"GET /a//b HTTP/1.1\r\nHost: h\r\n\r\n", isPlain, false},
		"no colon":                   {post + "odd\r\n\r\nhi", unclear, false},
		"a control character":        {post + "A: \x7f\r\n\r\nhi", unclear, false},
		"no host":                    {"GET / HTTP/1.1\r\n\r\n", unclear, false},
		"the connection is to close": {post + "Connection: close\r\n\r\nhi", unclear, false},
		"a header that is to go":     {post + "Connection: keep-alive, A\r\n\r\nhi", unclear, false},
		"another protocol":           {post + "Connection: Upgrade\r\nUpgrade: h2c\r\n\r\nhi", unclear, false},
		"HTTP/2":                     {"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", unclear, false},
		"HTTP/1.0":                   {"GET / HTTP/1.0\r\nHost: h\r\n\r\n", unclear, false},
		"a whole address":            {"GET http://h/ HTTP/1.1\r\nHost: h\r\n\r\n", unclear, false},
		"a header of gates in guise": {post + "X_HA_Epoch: 7\r\n\r\nhi", unclear, false},
		"it waits to be told to":     {post + "Expect: 100-continue\r\n\r\n", unclear, false},
	} {
		t.Run(name, func(t *testing.T) {
			var p plainRequest
			if got := p.read([]byte(c.text)); got != c.form || p.simple != c.simple && got == isPlain {
				t.Errorf("form %d, simple %v", got, p.simple)
			}
		})
	}
}

// FuzzPlainRequest: what is taken for plain is the same request for net/http, before the gate and behind it.
func FuzzPlainRequest(f *testing.F) {
	f.Add([]byte(post + "Accept: */*\r\nX-Forwarded-For: 10.0.0.1\r\nX-HA-Group: g\r\n\r\nhi"))
	f.Add([]byte("GET /a/b?c=d&e HTTP/1.1\r\nHost: [::1]:80\r\nConnection: keep-alive\r\nA:\tb \r\nA: c\r\n\r\nGET"))
	f.Add([]byte("POST /chat HTTP/1.1\r\nhost: h\r\ncontent-length:0\r\nX-Ha-Pass: p\r\nX-Ha-Epoch: 7\r\nForwarded: for=a\r\n\r\n"))
	for _, line := range []string{
		"GET /chat", "GET /chat/", "GET /chat/a?b", "GET /chatter", "DELETE /", "OPTIONS /", "PUT /", "PATCH /", "GET //a", "GET /../a", "GET /a?b%20|", "GET /%2e",
	} {
		f.Add([]byte(line + " HTTP/1.1\r\nHost: h\r\n\r\n"))
		f.Add([]byte(line + " HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nhi"))
	}
	for _, more := range []string{"Host: h", "Host: ", "Content-Length: 3", "X-Ha-Group: ", "A\t: b", "A: \x00", "Proxy-Authorization-More: a", "X_ha_epoch: 7", "Idempotency-Key: a"} {
		f.Add([]byte(post + more + "\r\n\r\nhi"))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		var p plainRequest
		if p.read(in) != isPlain {
			return
		}
		want, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(in)))
		if err != nil && !p.simple {
			return // its answer ends the connection
		} else if err != nil {
			t.Fatalf("net/http refuses it: %v", err)
		}
		if length := p.size - p.head; want.ContentLength != length || len(want.TransferEncoding) > 0 || want.Close || want.Host != p.host {
			t.Fatalf("%d bytes for %s, but %d for %s, %v, %v", length, p.host, want.ContentLength, want.Host, want.TransferEncoding, want.Close)
		}
		if !p.simple || p.size > int64(len(in)) {
			return
		}
		p.body = in[p.head:p.size]
		x := p.exchange(&Settings{Routes: []Route{{Path: "/chat", StripPath: true}}})
		sent := p.write(nil, x, target{epoch: 9}, "10.0.0.9", "secret")
		rest := bufio.NewReader(bytes.NewReader(sent))
		got, err := http.ReadRequest(rest)
		if err != nil {
			t.Fatalf("%q became %q: %v", in, sent, err)
		}
		compare(t, want, got, x)
		if rest.Buffered() > 0 {
			t.Errorf("%q became more than one request: %q", in, sent)
		}
	})
}

// compare looks whether got is what the reverse proxy of net/http would make of want.
func compare(t *testing.T, want, got *http.Request, x *exchange) {
	t.Helper()
	header := want.Header.Clone()
	dropOurs(header)
	header.Del("Connection")
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		header.Del(name)
	}
	want.RemoteAddr = "10.0.0.9:1"
	new(Settings).forwarded(want, header, x.peer)
	header.Set(headerGroup, x.Group)
	header.Set(headerEpoch, "9")
	header.Set(headerPass, "secret")
	if x.StripPath {
		strip(want.URL, x.Path)
	}
	if got.Header.Get("Content-Length") == "" && strings.HasPrefix(got.Method, "P") { // some servers insist on it
		t.Errorf("%s has no length", got.Method)
	}
	for _, h := range []http.Header{header, got.Header} {
		h.Del("Content-Length")
		maps.DeleteFunc(h, func(_ string, v []string) bool { return strings.Join(v, "") == "" }) // an empty list is none
	}
	if !maps.EqualFunc(header, got.Header, slices.Equal[[]string]) {
		t.Errorf("headers %v, not %v", got.Header, header)
	}
	wantBody, _ := io.ReadAll(want.Body)
	gotBody, err := io.ReadAll(got.Body)
	if err != nil || !bytes.Equal(wantBody, gotBody) || got.Method != want.Method || got.Host != want.Host || got.URL.RequestURI() != want.URL.RequestURI() {
		t.Errorf("%s %s %s %q, not %s %s %s %q (%v)", got.Method, got.Host, got.URL, gotBody, want.Method, want.Host, want.URL, wantBody, err)
	}
}
