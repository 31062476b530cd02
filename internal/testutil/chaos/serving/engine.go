// SPDX-License-Identifier: Apache-2.0

// Package serving has the model server and the clients of a chaos run with gates.
package serving

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

// The faults of an engine. Each is injected by writing its name to the engine's fault file.
const (
	Crash = "crash"
	// FailRequests responds with 500 to clients, but still passes health checks and canaries.
	FailRequests = "fail-requests"
)

const tokensPerSecond = 20

// RunEngine imitates vLLM, and stamps each event with its node and time. args are the node ID, the
// listen address, the record file and the fault file.
func RunEngine(ctx context.Context, args []string) error {
	if len(args) != 4 {
		return errors.New("want the arguments NODE ADDRESS RECORD FAULT")
	}
	node, address, recordPath, faultPath := args[0], args[1], args[2], args[3]
	events, err := record.NewFile[record.EngineEvent](recordPath)
	if err != nil {
		return err
	}
	defer func() { _ = events.Close() }() // writes are not buffered
	note := func(fault string) error {
		return events.Write(record.EngineEvent{Parent: filepath.Base(recordPath), At: clock.Boot{}.Now(), Fault: fault})
	}
	inner := engine.New(engine.Config{
		Dialect: "vllm",
		Slots:   64,
		Fault:   engine.Fault{TokensPerSecond: tokensPerSecond},
	})
	if err := errors.Join(note(""), inner.Start()); err != nil {
		return err
	}
	defer inner.Kill()
	<-inner.Loaded()
	target, err := url.Parse(inner.URL())
	if err != nil {
		return err
	}
	var failing atomic.Bool
	server := &http.Server{Addr: address, Handler: stamping(node, target, &failing), ReadHeaderTimeout: time.Minute}
	defer func() { _ = server.Close() }() // the process exits
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go func() { stop(server.ListenAndServe()) }()
	for retry.Sleep(ctx, 50*time.Millisecond) == nil {
		fault, _ := os.ReadFile(faultPath) //nolint:gosec // the run's own file, and absent unless a fault is due
		if len(fault) == 0 {
			continue
		}
		if err := errors.Join(os.Remove(faultPath), note(string(fault))); err != nil {
			return err
		}
		if string(fault) == Crash {
			return engine.ErrCrashed
		}
		failing.Store(true)
	}
	return context.Cause(ctx)
}

func stamping(node string, target *url.URL, failing *atomic.Bool) http.Handler {
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ModifyResponse = func(res *http.Response) error {
		if strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream") {
			caller, _ := res.Request.Context().Value(toolCallerKey{}).(*toolCaller)
			res.Body = &stamper{Closer: res.Body, lines: bufio.NewReader(res.Body), node: node, caller: caller}
		}
		return nil
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if failing.Load() && r.UserAgent() == userAgent && strings.HasSuffix(r.URL.Path, "completions") {
			http.Error(w, "CUDA error", http.StatusInternalServerError)
			return
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return // the caller has left
		}
		if tools := `,"tools":`; bytes.Contains(body, []byte(tools)) {
			body = bytes.Replace(body, []byte(tools), []byte(greedy+tools), 1)
			r = r.WithContext(context.WithValue(r.Context(), toolCallerKey{}, &toolCaller{}))
		}
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		proxy.ServeHTTP(w, r)
	})
}

type toolCallerKey struct{}

// stamper sets system_fingerprint in each event to "NODE TIME".
type stamper struct {
	io.Closer
	lines *bufio.Reader
	node  string
	ready bytes.Buffer
	// caller is nil unless the request has tools.
	caller *toolCaller
}

func (s *stamper) Read(p []byte) (int, error) {
	if s.ready.Len() == 0 {
		line, err := s.lines.ReadBytes('\n')
		if err != nil {
			return 0, err
		}
		if s.caller != nil {
			line = s.caller.rewrite(line)
		}
		if event, ok := bytes.CutSuffix(line, []byte("}\n")); ok {
			line = fmt.Appendf(event, `,"system_fingerprint":"%s %d"}`+"\n", s.node, clock.Boot{}.Now())
		}
		s.ready.Write(line)
	}
	return s.ready.Read(p)
}
