// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"errors"
	"flag"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/recording"
)

var recordServers = flag.Bool("record", false,
	"TestVLLM and TestSGLang rewrite internal/testutil/recording instead of testing a cluster")

// statusTimeout is how long a recording waits for a status response. SGLang's /health takes a
// second.
const statusTimeout = 5 * time.Second

// recordServer runs the matrix on a lone server, and logs what its direct clients get.
func recordServer(t *testing.T, server scriptedServer, version string, command []string) {
	h, log := scriptedHost{"127.0.0.1", t.TempDir()}, keptLog(t, "server")
	proxy := &recordingProxy{upstream: h.url()}
	front := httptest.NewServer(proxy)
	t.Cleanup(front.Close)
	client := startMatrixClient(t, front.URL, "test-key", "")
	table, result := matrixTable{
		cases: client.cases,
	}, recording.Server{Version: version, Scenes: map[string]recording.Scene{}}
	var process *proc.Process
	for _, fault := range server.faults() {
		if process == nil || !process.Running() {
			process = start(t, proc.Spec{
				Name:   server.title,
				Path:   command[0],
				Args:   command[1:],
				Env:    h.environment(),
				Output: log,
			})
		}
		eventuallyWithin(t, startTimeout, "a healthy server", func() error {
			if !process.Running() {
				t.Fatal(process.Tail())
			}
			return expectOK(t.Context(), http.MethodGet, h.url()+"/health", "")
		})
		var scene recording.Scene
		pid := h.pid(t)
		cells := interruptAll(
			t,
			client,
			holdAll(t, client, h, []scriptedHost{h}),
			func(matrixCase) bool { return false },
			func() {
				scene.Before = recordStatus(t, h, server.statusPaths)
				h.inject(t, fault)
				if fault.stalls { // the requests would wait forever
					scene.After = recordStatus(t, h, server.statusPaths)
					kill(t, process)
				}
			},
			h,
			fault,
		)
		if scene.After == nil {
			scene.After = recordStatus(t, h, server.statusPaths)
		}
		scene.Requests = proxy.take()
		result.Scenes[fault.name] = scene
		table.faults, table.columns = append(table.faults, fault.name), append(table.columns, cells)
		for i, c := range cells {
			if fault.name == recording.Undisturbed && c.result != resultExact {
				t.Errorf("%s, undisturbed: %+v", client.cases[i].Name, c)
			}
		}
		if fault.signal != 0 || fault.stalls {
			kill(t, process)
			awaitExit(t, h, pid)
		} else if err := h.post(t, fault.undo); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("%s %s without hastate:\n%s", server.title, version, table)
	if err := recording.Save("../..", server.name, result); err != nil {
		t.Fatal(err)
	}
}

func recordStatus(t *testing.T, h scriptedHost, paths []string) map[string]recording.Exchange {
	ctx, cancel := context.WithTimeout(t.Context(), statusTimeout)
	defer cancel()
	proxy := &recordingProxy{upstream: h.url()}
	var requests sync.WaitGroup
	for _, path := range paths {
		requests.Go(func() {
			// The error is recorded.
			_ = proxy.relay(
				httptest.NewRecorder(),
				httptest.NewRequestWithContext(ctx, http.MethodGet, path, nil),
				path,
			)
		})
	}
	requests.Wait()
	return proxy.take()
}

// recordingProxy passes requests to a server, and keeps the exchanges by their X-Test-Case header.
type recordingProxy struct {
	upstream string
	running  sync.WaitGroup
	// mu guards exchanges.
	mu        sync.Mutex
	exchanges map[string]recording.Exchange
}

func (p *recordingProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if p.relay(w, r, r.Header.Get("X-Test-Case")) != nil {
		panic(http.ErrAbortHandler)
	}
}

func (p *recordingProxy) relay(w http.ResponseWriter, r *http.Request, name string) (err error) {
	p.running.Add(1)
	defer p.running.Done()
	exchange := recording.Exchange{Path: r.URL.Path, Request: readAll(r.Body)}
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		exchange.Broken = err != nil
		if p.exchanges == nil {
			p.exchanges = map[string]recording.Exchange{}
		}
		p.exchanges[name] = exchange
	}()
	ctx := r.Context()
	if r.Method == http.MethodPost { // an SDK hangs up at an error event, before the response ends
		ctx = context.WithoutCancel(ctx)
	}
	out, err := http.NewRequestWithContext(ctx, r.Method, p.upstream+r.URL.Path, strings.NewReader(exchange.Request))
	if err != nil {
		return err
	}
	out.Header.Set("Content-Type", "application/json")
	out.Close = true
	res, err := http.DefaultTransport.RoundTrip(out)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	exchange.Status, exchange.ContentType = res.StatusCode, res.Header.Get("Content-Type")
	maps.Copy(w.Header(), res.Header)
	w.WriteHeader(res.StatusCode)
	buffer := make([]byte, 1<<16)
	for err == nil {
		var n int
		n, err = res.Body.Read(buffer)
		exchange.Body += string(buffer[:n])
		_, _ = w.Write(buffer[:n]) // it fails if the client has left
		w.(http.Flusher).Flush()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// take waits for the running exchanges, and returns those since the last call.
func (p *recordingProxy) take() map[string]recording.Exchange {
	p.running.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	exchanges := p.exchanges
	p.exchanges = nil
	return exchanges
}
