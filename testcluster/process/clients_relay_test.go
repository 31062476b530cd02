// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// stallingRelay sits between a gate and a real model server. A tiny model finishes in milliseconds,
// so an armed relay stalls each response at the point in its X-Test-Cut header. One fault then
// interrupts all requests at known points. The relay changes no bytes.
type stallingRelay struct {
	*httptest.Server
	upstream string
	armed    atomic.Bool
	stalled  sync.Map // of X-Test-Case headers
	// began, if set, is called after the headers of a stream.
	began atomic.Pointer[func(req *http.Request)]
}

// outputEnd matches the last event before the usage in chat completions and Responses.
var outputEnd = regexp.MustCompile(`"finish_reason":"stop"|response\.output_item\.done`)

func newStallingRelay(t *testing.T, upstream string) *stallingRelay {
	r := &stallingRelay{upstream: upstream}
	r.Server = httptest.NewServer(r)
	t.Cleanup(r.drop)
	return r
}

// drop closes the port and all connections, as the kernel does for a killed server.
func (r *stallingRelay) drop() { _ = r.Config.Close() }

func (r *stallingRelay) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	out := req.Clone(req.Context())
	out.URL.Scheme, out.URL.Host, out.RequestURI, out.Close = "http", r.upstream, "", true
	resp, err := http.DefaultTransport.RoundTrip(out)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	// A gate's requests for the rendered prompt carry the client's headers, but get no stream.
	cut, streamed := req.Header.Get("X-Test-Cut"), resp.ContentLength < 0
	stallIf := func(reached bool) {
		if reached && cut != "" && r.armed.Load() {
			r.stalled.Store(req.Header.Get("X-Test-Case"), true)
			<-req.Context().Done()
			panic(http.ErrAbortHandler)
		}
	}
	stallIf(cut == "before-headers")
	maps.Copy(w.Header(), resp.Header)
	w.WriteHeader(resp.StatusCode)
	w.(http.Flusher).Flush()
	if notify := r.began.Load(); notify != nil && streamed {
		(*notify)(req)
	}
	stallIf(streamed && cut == "after-headers")
	if cut == "half-body" {
		_, _ = w.Write(body[:len(body)/2])
		w.(http.Flusher).Flush()
		stallIf(true)
		body = body[len(body)/2:]
	}
	separator := "\n"
	if strings.HasPrefix(resp.Header.Get("Content-Type"), "text/event-stream") {
		separator = "\n\n"
	}
	for event := range bytes.SplitAfterSeq(body, []byte(separator)) {
		_, _ = w.Write(event) // it fails if the gate has left
		w.(http.Flusher).Flush()
		stallIf(streamed && bytes.Contains(bytes.ToLower(event), []byte(" "+cut)))
		stallIf(streamed && cut == "before-usage" && outputEnd.Match(event))
	}
}
