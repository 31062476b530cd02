// SPDX-License-Identifier: Apache-2.0

// Notes is a small server whose sessions continue on a standby. See docs/go-server.md.
//
//nolint:forbidigo // main exits with log.Fatal
package main

import (
	"flag"
	"fmt"
	"log"
	"net/http"
	"strings"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/server"
)

func main() {
	nodes := flag.String("nodes", "127.0.0.1:7001", "the cluster's nodes, comma-separated")
	target := flag.String("target", "127.0.0.1:9101", "address for the node beside this server")
	address := flag.String("address", "127.0.0.1:8001", "address for clients")
	certs := flag.String("certs", "", "directory with ca.pem, notes.pem and notes.key, if the nodes use TLS")
	flag.Parse()

	options := client.Options{Endpoints: strings.Split(*nodes, ",")}
	if dir := *certs; dir != "" {
		options.TLS = client.TLS{CA: dir + "/ca.pem", Cert: dir + "/notes.pem", Key: dir + "/notes.key"}
	}
	c, err := client.Dial(options)
	if err != nil {
		log.Fatal(err)
	}
	s := server.New(server.Config{Client: c})
	if err := s.Listen(*target); err != nil {
		log.Fatal(err)
	}
	http.Handle("POST /notes/{user}", s.Handler(addNote))
	log.Fatal(http.ListenAndServe(*address, nil))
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
