// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/signal"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/proc"
)

// ServerVerb makes the benchmark's program call Serve.
const ServerVerb = "paced-server"

// The tiny model would load and respond in milliseconds, and no fault would hit a running request.
const (
	loadTime       = 2 * time.Second
	wordTime       = 100 * time.Millisecond
	unstreamedTime = 12 * wordTime
)

const slots = 16

// Serve is a model server: a real llama-server behind a relay that slows it down and changes no bytes.
func Serve(ctx context.Context, args []string) error {
	if len(args) != 4 {
		return errors.New("the arguments are ADDRESS PID-FILE LLAMA-SERVER MODEL")
	}
	address, pidFile, program, model := args[0], args[1], args[2], args[3]
	ports, err := proc.Ports(1)
	if err = errors.Join(err, os.WriteFile(pidFile, []byte(strconv.Itoa(os.Getpid())), 0o600)); err != nil {
		return err
	}
	port := strconv.Itoa(ports[0])
	llama, err := proc.Start(proc.Spec{Name: "llama-server", Path: program, Args: []string{
		"--model", model, "--alias", modelName, "--host", "127.0.0.1", "--port", port,
		"--metrics", "--offline", "--threads", "1", "--parallel", strconv.Itoa(slots), "--ctx-size", "16384", "--cache-ram", "0",
	}})
	if err != nil {
		return err
	}
	defer func() { _ = llama.Kill() }() // it also dies with this process
	if err := retry.Sleep(ctx, loadTime); err != nil {
		return err
	}
	hung, release := signal.NotifyContext(context.WithoutCancel(ctx), hangSignal)
	defer release()
	relay := &pacedRelay{upstream: net.JoinHostPort("127.0.0.1", port), hung: hung.Done()}
	server := &http.Server{Addr: address, Handler: relay, ReadHeaderTimeout: time.Minute}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err = <-failed:
	case <-llama.Exited():
		err = fmt.Errorf("llama-server exited: %s", llama.Tail())
	case <-ctx.Done():
	}
	return errors.Join(err, server.Close())
}

// hangSignal makes Serve behave like a server whose engine hangs. Freezing llama-server would also stop its API.
const hangSignal = syscall.SIGUSR1

// pacedRelay relays to the server at upstream. Once hung is closed, no inference makes progress.
type pacedRelay struct {
	upstream string
	hung     <-chan struct{}
	// stuck counts the requests that wait for the hung engine.
	stuck atomic.Int64
}

// awaitEngine returns at once, unless the engine hangs. It then aborts the request when its client leaves.
func (r *pacedRelay) awaitEngine(req *http.Request) {
	select {
	case <-r.hung:
		r.stuck.Add(1) // a hung engine does not notice a cancellation
		<-req.Context().Done()
		panic(http.ErrAbortHandler)
	default:
	}
}

var runningGauge = regexp.MustCompile(`(?m)^(llamacpp:requests_processing) .*$`)

func (r *pacedRelay) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	abortOn := func(err error) {
		if err != nil {
			panic(http.ErrAbortHandler)
		}
	}
	generated := strings.HasSuffix(req.URL.Path, "/completions") || strings.HasSuffix(req.URL.Path, "/messages")
	request, err := io.ReadAll(req.Body) // only then does net/http notice that a client leaves
	if abortOn(err); generated || req.URL.Path == "/completion" {
		r.awaitEngine(req)
	}
	out := req.Clone(req.Context())
	if len(request) > 0 {
		out.Body = io.NopCloser(bytes.NewReader(request))
	}
	out.URL.Scheme, out.URL.Host, out.RequestURI, out.Close = "http", r.upstream, "", true
	res, err := http.DefaultTransport.RoundTrip(out)
	abortOn(err)
	body, err := io.ReadAll(res.Body)
	abortOn(errors.Join(err, res.Body.Close()))
	streamed := strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream")
	if fromClient := req.Header.Get("X-Test-Case") != ""; fromClient && generated && !streamed {
		abortOn(retry.Sleep(req.Context(), unstreamedTime))
		r.awaitEngine(req)
	}
	if stuck := r.stuck.Load(); stuck > 0 && req.URL.Path == "/metrics" {
		body = runningGauge.ReplaceAll(body, fmt.Append(nil, "$1 ", min(stuck, slots)))
		res.Header.Del("Content-Length")
	}
	maps.Copy(w.Header(), res.Header)
	w.WriteHeader(res.StatusCode)
	for event := range bytes.SplitAfterSeq(body, []byte("\n\n")) {
		// Each word of the scripted model has a number. A real server sends the other events without delay.
		if streamed && scriptedWord.Match(event) {
			abortOn(retry.Sleep(req.Context(), wordTime))
			r.awaitEngine(req)
		}
		_, err := w.Write(event)
		abortOn(errors.Join(err, http.NewResponseController(w).Flush()))
	}
}

var scriptedWord = regexp.MustCompile(`(?i)(text|thought|arg)\d`)
