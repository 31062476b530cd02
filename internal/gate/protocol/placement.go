// SPDX-License-Identifier: Apache-2.0

package protocol

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/engine/weights"
)

// Placement is what the client's gate asks of the gate at a server.
type Placement struct {
	// Limit is the number of running requests at which to refuse this one, or 0 for none.
	Limit int
	// Model is the version that the server must have.
	Model string
	// Weights are those from which the server's must not differ.
	Weights weights.Model
	// Second is the node whose cache to warm, or empty.
	Second string
	// Conversation identifies a request with a prompt that is worth caching, and is otherwise
	// empty.
	Conversation string
	// Waited is set if the request has waited in its gate's queue. Gate is the sender's node, as
	// ReadPlacement finds it.
	Waited bool
	Gate   string
	// WantsLoad asks for HeaderLoad.
	WantsLoad bool
	// Clients is how many clients were waiting at the sender when the request got its slot.
	Clients int
}

// Encode returns the value of HeaderBalance, which is a URL query. gate is the sender's node.
func (p Placement) Encode(gate string) string {
	query := "gate=" + url.QueryEscape(gate) + "&limit=" + strconv.Itoa(p.Limit) +
		"&model=" + url.QueryEscape(p.Model) + "&second=" + url.QueryEscape(p.Second)
	if p.Weights != (weights.Model{}) {
		query += "&weights=" + url.QueryEscape(p.Weights.Encode())
	}
	if p.Waited { // it takes any free slot, so the server must not turn its conversation away
		query += "&waited=1"
	} else if p.Conversation != "" {
		query += "&conversation=" + url.QueryEscape(p.Conversation)
	}
	if p.WantsLoad {
		query += "&load=1"
	}
	if p.Clients > 0 {
		query += "&clients=" + strconv.Itoa(p.Clients)
	}
	return query
}

// ReadPlacement returns the placement in a request's headers, or nil. A malformed value counts as
// missing.
func ReadPlacement(h http.Header) *Placement {
	query := h.Get(HeaderBalance)
	if query == "" {
		return nil
	}

	p := new(Placement)
	for field := range strings.SplitSeq(query, "&") {
		name, escaped, _ := strings.Cut(field, "=")
		value, _ := url.QueryUnescape(escaped)
		switch name {
		case "gate":
			p.Gate = value
		case "limit":
			p.Limit, _ = strconv.Atoi(value)
		case "model":
			p.Model = value
		case "weights":
			p.Weights = weights.Decode(value)
		case "second":
			p.Second = value
		case "conversation":
			p.Conversation = value
		case "waited":
			p.Waited = true
		case "load":
			p.WantsLoad = true
		case "clients":
			clients, _ := strconv.ParseUint(value, 10, 16)
			p.Clients = int(clients)
		}
	}
	return p
}
