// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
)

var sdkPrograms = flag.String("sdk-programs", "",
	"programs like testcluster/clients/gosdk, separated by commas; empty: TestClientsKeepAlives is skipped")

// keepAliveCuts are before the first event, in the middle of the text, and in that of the tool call.
var keepAliveCuts = []string{"after-headers", "intro5", "arg5"}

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

// TestClientsKeepAlives kills a real llama-server while each SDK has a stream at each cut. The next
// server is silent until the gate has sent a keep-alive, and the SDK must still assemble the whole
// response.
func TestClientsKeepAlives(t *testing.T) {
	if *sdkPrograms == "" || *llamaServerPath == "" {
		t.Skip("it needs the SDKs and llama.cpp: use make test-keep-alives")
	}
	c := startScripted(t, "llamacpp")
	primary, _ := c.serving(0)
	gate := c.gates[c.but(primary)[0].id]
	var taps sync.Map // by X-Test-Case
	for _, standby := range c.but(primary) {
		c.relays[standby.id].began.Store(new(func(req *http.Request) {
			if tap, ok := taps.Load(req.Header.Get("X-Test-Case")); ok {
				tap.(*keepAliveTap).pause()
			}
		}))
	}
	c.relays[primary.id].armed.Store(true)

	clients := map[string]*tappedClient{}
	for program := range strings.SplitSeq(*sdkPrograms, ",") {
		for _, api := range []string{"chat", "responses", "messages"} {
			for _, cut := range keepAliveCuts {
				client := &tappedClient{name: filepath.Base(program) + "/" + api + "/" + cut, cut: cut}
				clients[client.name] = client
				taps.Store(client.name, &client.tap)
				client.start(t, gate, program, api)
			}
		}
	}
	eventually(t, "all requests at their cuts", func() error {
		for name, client := range clients {
			if _, stalled := c.relays[primary.id].stalled.Load(name); !stalled {
				return fmt.Errorf("%s has not reached its cut: %s", name, client.output.String())
			}
		}
		return nil
	})
	c.inject(t, primary, clientFault{signal: syscall.SIGKILL})

	for _, name := range slices.Sorted(maps.Keys(clients)) {
		t.Run(name, clients[name].check)
	}
}

// tappedClient is an SDK's program that sends one request through a keepAliveTap.
type tappedClient struct {
	name, cut string
	tap       keepAliveTap
	process   *proc.Process
	output    lockedBuffer
}

func (c *tappedClient) start(t *testing.T, gate, program, api string) {
	proxy := &httputil.ReverseProxy{Rewrite: func(p *httputil.ProxyRequest) {
		p.Out.URL.Scheme, p.Out.URL.Host, p.Out.URL.Path = "http", gate, "/always"+p.In.URL.Path
		p.Out.Header.Set("X-Test-Case", c.name)
		p.Out.Header.Set("X-Test-Cut", c.cut)
	}}
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // net/http may close it once the response begins
		c.tap.ResponseWriter, r.Body = w, io.NopCloser(bytes.NewReader(body))
		proxy.ServeHTTP(&c.tap, r)
	}))
	t.Cleanup(front.Close)
	c.process = start(t, proc.Spec{Name: c.name, Path: program, Args: []string{api, front.URL}, Output: &c.output})
}

var explainWords = regexp.MustCompile(`(?i)(intro|arg)\d+`)

// check waits for the program, which must have got a keep-alive and the whole response.
func (c *tappedClient) check(t *testing.T) {
	if code := ended(t, c.process); code != 0 {
		t.Fatalf("it exited with code %d: %s", code, c.output.String())
	}
	var want []string
	for _, word := range []string{"intro", "arg"} {
		for i := range 12 {
			want = append(want, fmt.Sprint(word, i+1))
		}
	}
	if got := explainWords.FindAllString(strings.ToLower(c.output.String()), -1); !slices.Equal(got, want) {
		t.Errorf("the SDK assembled %s", c.output.String())
	}
	if c.tap.pauses.Load() == 0 {
		t.Error("it got no keep-alive while the next server was silent")
	}
}
