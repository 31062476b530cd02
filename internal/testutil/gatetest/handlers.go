// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"
)

// Echo responds with the method, the path and the size of the body.
var Echo = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	fmt.Fprint(w, r.Method, " ", r.URL.Path, " ", len(body))
})

// Tell responds with a name, and with the epoch, the group and the body that it got. It also sends
// headers that only a gate may send. calls counts its requests, and may be nil.
func Tell(name string, calls *atomic.Int64) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if calls != nil {
			calls.Add(1)
		}
		w.Header().Set("X-HA-Epoch", "999")
		w.Header().Set("X-HA-Outcome", "not-started")
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s epoch=%s group=%s %s", name, r.Header.Get("X-HA-Epoch"), r.Header.Get("X-HA-Group"), body)
	})
}

// Streaming sends an event every 5 ms, until its client leaves or it receives from stop.
func Streaming(stop <-chan struct{}) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		for {
			fmt.Fprint(w, "data: x\n\n")
			_ = http.NewResponseController(w).Flush()
			select {
			case <-tick.C:
			case <-r.Context().Done():
				return
			case <-stop:
				fmt.Fprint(w, "data: [DONE]\n\n")
				return
			}
		}
	})
}

// TakeOver accepts an upgrade to WebSocket, and then sends back every byte that it gets.
var TakeOver = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }()
	fmt.Fprint(buffered, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	_ = buffered.Flush()
	_, _ = io.Copy(conn, buffered)
})

// Respond reads a request, and sends the headers and a part of the response.
func Respond(w http.ResponseWriter, r *http.Request, contentType, part string) {
	_, _ = io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", contentType)
	_, _ = io.WriteString(w, part)
	_ = http.NewResponseController(w).Flush()
}
