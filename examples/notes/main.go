// SPDX-License-Identifier: Apache-2.0

// Notes is a small server whose sessions continue on a standby. See docs/go.md.
//
//nolint:forbidigo // main exits with log.Fatal
package main

import (
	"fmt"
	"log"
	"net/http"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/server"
)

func main() {
	s, err := server.Start(server.Config{Turns: []string{"POST:/notes/*"}})
	if err != nil {
		log.Fatal(err)
	}
	http.Handle("POST /notes/{user}", s.Handler(addNote))
	log.Fatal(http.ListenAndServe(s.Address(), nil))
}

// addNote stores a note, and responds with all notes of its user.
func addNote(w http.ResponseWriter, r *http.Request, lease *server.Lease) error {
	notes := lease.Sessions().Conversation(r.PathValue("user"), client.ConversationOptions{})
	if _, err := notes.Append(r.Context(), []byte(r.FormValue("text"))); err != nil {
		return err
	}
	all, err := notes.Items(r.Context())
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(w, "%q\n", all)
	return err
}
