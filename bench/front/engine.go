// SPDX-License-Identifier: Apache-2.0

package front

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"time"
)

// EngineVerb is the first argument with which this program becomes the engine.
const EngineVerb = "engine"

// What the engine answers.
const (
	smallPath, uploadPath, streamPath, eventsPath = "/v1/small", "/v1/upload", "/v1/stream", "/v1/events"

	// smallAnswer is that of a small request, event one of a stream of events: both are of the usual size.
	smallAnswer = `{"id":"cmpl-7f3a","object":"text_completion","model":"m","choices":[{"index":0,"text":" Paris.","finish_reason":"stop"}],"usage":{"prompt_tokens":9,"completion_tokens":3}}`
	event       = `data: {"id":"cmpl-7f3a","object":"text_completion.chunk","choices":[{"index":0,"text":" token","finish_reason":null}]}` + "\n\n"

	// piece is what the engine writes of a stream at once.
	piece = 32 << 10
)

// EngineMain answers HTTP at an address until it fails or the process is killed.
func EngineMain(args []string) int {
	if len(args) != 1 && len(args) != 2 {
		fmt.Fprintln(os.Stderr, "bench engine: give the address and, for TLS, a certificate file")
		return 2
	}
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	server := &http.Server{Addr: args[0], Handler: engine(), Protocols: protocols, ReadHeaderTimeout: time.Minute}
	serve := server.ListenAndServe
	if len(args) == 2 {
		serve = func() error { return server.ListenAndServeTLS(args[1], keyOf(args[1])) }
	}
	fmt.Fprintln(os.Stderr, "bench engine:", serve())
	return 1
}

// engine answers at once whatever is asked: what a front costs is the same behind a slow model server, and shows more here.
func engine() http.Handler {
	mux := http.NewServeMux()
	small := func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			return // the client has left
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, smallAnswer) // so it has here
	}
	mux.HandleFunc("/", chatEngine())
	mux.HandleFunc(smallPath, small)
	mux.HandleFunc(predictPath, small)
	mux.HandleFunc("/v1/completions", small)
	mux.HandleFunc(uploadPath, func(w http.ResponseWriter, r *http.Request) {
		n, err := io.Copy(io.Discard, r.Body)
		if err != nil {
			return
		}
		fmt.Fprint(w, n)
	})
	mux.HandleFunc(streamPath, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/octet-stream")
		repeat(w, r, make([]byte, piece))
	})
	mux.HandleFunc(eventsPath, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		repeat(w, r, []byte(event))
	})
	return mux
}

// repeat writes so many pieces, each by itself, as the query says.
func repeat(w http.ResponseWriter, r *http.Request, p []byte) {
	n, err := strconv.Atoi(r.URL.Query().Get("n"))
	if err != nil || n < 1 {
		http.Error(w, "n: how many pieces", http.StatusBadRequest)
		return
	}
	control := http.NewResponseController(w)
	for range n {
		_, err := w.Write(p)
		if err = errors.Join(err, control.Flush()); err != nil {
			return
		}
	}
}
