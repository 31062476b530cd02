// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"io"
	"net/http"
)

// maxHandovers bounds how often a request's hold time restarts, should the settings keep changing.
const maxHandovers = 3

// handover is a request that was waiting at an application gate when new settings arrived. Its
// group may never have a server again, so it starts over at the gate that has those settings.
type handover struct {
	// request is as the client sent it, with the body in memory.
	request *http.Request
	id      string
	// early is nil unless the client has the response's headers already.
	early *earlyStream
	count int
}

// takeOver continues what earlier gates have begun. from is zero at the first one.
func (x *request) takeOver(from handover) {
	x.MayReroute = x.Config.IsApp && from.count < maxHandovers
	if from.count > 0 {
		x.ID = from.id
		x.reply.early = from.early
		x.Upload.HasBody = false
	}
}

// handOver undoes the checks' changes to the query and the body.
func (x *request) handOver(original *http.Request, query string, from handover) *handover {
	body := x.sentBody
	if !x.replaced {
		body, _ = x.Body.Whole(x.Length) // see Rerouted
	}
	r := original.Clone(original.Context())
	r.URL.RawQuery = query
	r.Body = io.NopCloser(bytes.NewReader(body))
	r.ContentLength = int64(len(body))
	r.Header.Del("Expect")
	return &handover{request: r, id: x.ID, early: x.reply.early, count: from.count + 1}
}
