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
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/process/proc"
)

// ServerVerb makes the benchmark's program call Serve.
const ServerVerb = "paced-server"

// The tiny model would load and respond in milliseconds, and no fault would hit a running request.
const (
	loadTime       = 2 * time.Second
	wordTime       = 100 * time.Millisecond
	unstreamedTime = 12 * wordTime
)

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
		"--metrics", "--offline", "--threads", "1", "--parallel", "16", "--ctx-size", "16384", "--cache-ram", "0",
	}})
	if err != nil {
		return err
	}
	defer func() { _ = llama.Kill() }() // it also dies with this process
	if err := retry.Sleep(ctx, loadTime); err != nil {
		return err
	}
	server := &http.Server{Addr: address, Handler: pacedRelay(net.JoinHostPort("127.0.0.1", port)), ReadHeaderTimeout: time.Minute}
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

// pacedRelay is the address of the server that it relays to.
type pacedRelay string

func (upstream pacedRelay) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	abortOn := func(err error) {
		if err != nil {
			panic(http.ErrAbortHandler)
		}
	}
	out := req.Clone(req.Context())
	out.URL.Scheme, out.URL.Host, out.RequestURI, out.Close = "http", string(upstream), "", true
	res, err := http.DefaultTransport.RoundTrip(out)
	abortOn(err)
	body, err := io.ReadAll(res.Body)
	abortOn(errors.Join(err, res.Body.Close()))
	streamed := strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream")
	generated := strings.HasSuffix(req.URL.Path, "/completions") || strings.HasSuffix(req.URL.Path, "/messages")
	if fromClient := req.Header.Get("X-Test-Case") != ""; fromClient && generated && !streamed {
		abortOn(retry.Sleep(req.Context(), unstreamedTime))
	}
	maps.Copy(w.Header(), res.Header)
	w.WriteHeader(res.StatusCode)
	for event := range bytes.SplitAfterSeq(body, []byte("\n\n")) {
		// Each word of the scripted model has a number. A real server sends the other events without delay.
		if streamed && scriptedWord.Match(event) {
			abortOn(retry.Sleep(req.Context(), wordTime))
		}
		_, err := w.Write(event)
		abortOn(errors.Join(err, http.NewResponseController(w).Flush()))
	}
}

var scriptedWord = regexp.MustCompile(`(?i)(text|thought|arg)\d`)
