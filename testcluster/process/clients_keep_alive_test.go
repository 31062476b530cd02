// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
)

var sdkPrograms = flag.String("sdk-programs", "",
	"programs like testcluster/clients/gosdk, separated by commas; empty: TestClientsKeepAlives is skipped")

// pausePoints are in the middle of the text and of the tool call.
var pausePoints = regexp.MustCompile(`(?i)"(content|text|delta|arguments|partial_json)":" (intro|arg)5"`)

// keepAliveTap is a proxy between one client and the gate, which shows when a keep-alive has
// passed.
type keepAliveTap struct {
	http.ResponseWriter
	// wrote is the time of the last write, and pauses counts those that a keep-alive has ended.
	wrote, pauses atomic.Int64
}

func (k *keepAliveTap) Write(p []byte) (int, error) {
	k.wrote.Store(time.Now().UnixNano())
	return k.ResponseWriter.Write(p)
}

func (k *keepAliveTap) Unwrap() http.ResponseWriter { return k.ResponseWriter }

// pause keeps the server silent until the client has got something that the server did not send.
func (k *keepAliveTap) pause() {
	delivered := time.Now().Add(2 * time.Second).UnixNano() // the server's earlier events have passed by then
	pollFor(patience, func() bool { return k.wrote.Load() > delivered })
	if k.wrote.Load() > delivered {
		k.pauses.Add(1)
	}
}

// TestClientsKeepAlives has a real llama-server fall silent before its first event, in its text and
// in a tool call. Each time the gate sends a keep-alive, and the SDK must still assemble the whole
// response.
func TestClientsKeepAlives(t *testing.T) {
	if *sdkPrograms == "" || *llamaServerPath == "" {
		t.Skip("it needs the SDKs and llama.cpp: use make test-keep-alives")
	}
	c := startScripted(t, "llamacpp")
	primary, _ := c.serving(0)
	var taps sync.Map // by X-Test-Case
	c.relays[primary.id].sent.Store(new(func(req *http.Request, event []byte) {
		if tap, ok := taps.Load(req.Header.Get("X-Test-Case")); ok && (event == nil || pausePoints.Match(event)) {
			tap.(*keepAliveTap).pause()
		}
	}))
	var want bytes.Buffer
	for _, word := range []string{"intro", "arg"} {
		for i := range 12 {
			fmt.Fprint(&want, word, i+1, " ")
		}
	}
	for program := range strings.SplitSeq(*sdkPrograms, ",") {
		var clients sync.WaitGroup
		for _, api := range []string{"chat", "responses", "messages"} {
			clients.Go(func() {
				t.Run(filepath.Base(program)+"/"+api, func(t *testing.T) {
					tap := &keepAliveTap{}
					taps.Store(t.Name(), tap)
					output := runThroughTap(t, tap, c.gates[c.but(primary)[0].id], program, api)
					got := strings.ToLower(strings.Join(explainWords.FindAllString(output, -1), " ")) + " "
					if got != want.String() {
						t.Errorf("the SDK assembled %s", output)
					}
					if n := tap.pauses.Load(); n != 3 {
						t.Errorf("a keep-alive ended %d of 3 pauses", n)
					}
				})
			})
		}
		clients.Wait()
	}
}

var explainWords = regexp.MustCompile(`(?i)(intro|arg)\d+`)

// runThroughTap returns the output of an SDK's program, which must succeed.
func runThroughTap(t *testing.T, tap *keepAliveTap, gate, program, api string) string {
	proxy := &httputil.ReverseProxy{Rewrite: func(p *httputil.ProxyRequest) {
		p.Out.URL.Scheme, p.Out.URL.Host, p.Out.URL.Path = "http", gate, "/always"+p.In.URL.Path
		p.Out.Header.Set("X-Test-Case", t.Name())
	}}
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // net/http may close it once the response begins
		tap.ResponseWriter, r.Body = w, io.NopCloser(bytes.NewReader(body))
		proxy.ServeHTTP(tap, r)
	}))
	t.Cleanup(front.Close)
	var output lockedBuffer
	client := start(t, proc.Spec{Name: t.Name(), Path: program, Args: []string{api, front.URL}, Output: &output})
	select {
	case <-client.Exited():
	case <-time.After(4 * patience):
		t.Fatal("the response did not end")
	}
	if err := client.Err(); err != nil {
		t.Fatalf("%v: %s", err, output.String())
	}
	return output.String()
}
