// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"io"
	"net/http"

	"github.com/hastate/hastate/internal/gate/clientlimit"
)

// maxHandovers bounds how often a request's hold time restarts, should the settings keep changing.
const maxHandovers = 3

// restart is why a request starts over.
type restart int

const (
	// notAtAll means that it does not.
	notAtAll restart = iota
	// atNewerGate means that an application gate has newer settings.
	atNewerGate
	// atNextGroup means that its search goes on.
	atNextGroup
)

// handover is a request that was waiting at an application gate when new settings arrived. Its
// group may never have a server again, so it starts over at the gate that has those settings. A
// jobSearch starts a request over in the same way.
type handover struct {
	// request is as the client sent it, with the body in memory.
	request *http.Request
	// id is the request's ID, which stays the same.
	id string
	// early is nil unless the client has the response's headers already.
	early *earlyStream
	// count is how often the request has been handed over.
	count int
	// search is nil unless the request goes on to the next group.
	search *jobSearch
	// keyClient keeps the request's place in its key's limits. It may be nil.
	keyClient *clientlimit.Client
}

// takeOver continues what earlier gates have begun. from is zero at the first one. It returns the
// search that goes on, or nil.
func (call *request) takeOver(from handover) (search *jobSearch) {
	call.MayReroute = call.Config.IsApp && from.count < maxHandovers
	if from.search != nil && from.search.config == call.Config {
		search = from.search
	}
	if from.count > 0 {
		call.ID = from.id
		call.keyClient = from.keyClient
		call.reply.early = from.early
		call.Upload.HasBody = false // nothing of it is left on the connection
	}
	return search
}

// handOver returns the request for the next gate. It undoes the changes to the query and
// the body.
func (call *request) handOver(original *http.Request, originalQuery string, from handover) *handover {
	body := call.content.original
	if !call.content.replaced {
		body, _ = call.Body.Whole(call.Length) // Exchange.Rerouted requires a whole body
	}

	next := original.Clone(original.Context())
	next.URL.RawQuery = originalQuery
	next.Body = io.NopCloser(bytes.NewReader(body))
	next.ContentLength = int64(len(body))
	next.Header.Del("Expect")
	to := &handover{request: next, id: call.ID, early: call.reply.early, count: from.count + 1}
	to.keyClient = call.keyClient
	call.keyClient = nil
	if call.restart == atNextGroup {
		to.search = call.target.search
	}
	return to
}
