// SPDX-License-Identifier: Apache-2.0

package features

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"

	"github.com/hastate/hastate/client"
	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/server"
)

// ServerVerb is the first argument with which this program becomes one of the fleet's servers.
const ServerVerb = "features-server"

const (
	notesGroup = "notes"
	chatModel  = fake.DefaultModel
)

// ServerMain serves until it fails or is killed.
func ServerMain(args []string) int {
	err := errors.New(`give "notes", or "chat" and an address`)
	switch {
	case len(args) == 1 && args[0] == "notes":
		err = serveNotes()
	case len(args) == 2 && args[0] == "chat":
		err = serveChat(args[1])
	}
	_, _ = fmt.Fprintf(os.Stderr, "bench %s: %v\n", ServerVerb, err)
	return 1
}

// serveNotes is the Go twin of server.py.
func serveNotes() error {
	s, err := server.Start(server.Config{Turns: []string{"POST:/go/*"}})
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("POST /go/{chat}", s.Handler(talk))
	return http.ListenAndServe(s.Address(), mux)
}

// talk appends the request's body to a conversation, reads all of that, and responds with its length.
func talk(w http.ResponseWriter, r *http.Request, lease *server.Lease) error {
	item, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	chat := lease.Sessions().Conversation(r.PathValue("chat"), client.ConversationOptions{})
	if _, err := chat.Append(r.Context(), item); err != nil {
		return err
	}
	items, err := chat.Items(r.Context())
	if err != nil {
		return err
	}
	_, err = fmt.Fprint(w, len(items))
	return err
}

// serveChat is an imitated vLLM that also has the Responses API.
func serveChat(address string) error {
	engine := fake.New(fake.Config{Dialect: "vllm", Slots: 64})
	if err := engine.Start(); err != nil {
		return err
	}
	target, err := url.Parse(engine.URL())
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("/", httputil.NewSingleHostReverseProxy(target))
	mux.HandleFunc("POST /v1/responses", respond)
	return http.ListenAndServe(address, mux)
}

func respond(w http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		return // the client has left
	}
	text := object{"type": "output_text", "text": string(randomText(itemBytes))}
	message := object{"type": "message", "role": "assistant", "content": []object{text}}
	response := object{"id": "resp_1", "object": "response", "status": "completed", "output": []object{message}}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(response) // the client notices a failure
}
