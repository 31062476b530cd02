// SPDX-License-Identifier: Apache-2.0

package stream

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

const (
	// maxBatchErrors limits how many requests of a JSON-RPC batch get an error.
	maxBatchErrors = 100
	// jsonRPCInternalError is JSON-RPC's error code for a failure of the server.
	jsonRPCInternalError = -32603
)

// api describes the format of a streamed response. The zero value is one that cannot carry an
// error.
type api struct {
	// dialect is the inference API, or nil if the response is in none that the gate knows.
	dialect *dialect.Dialect
	// generic is set for server-sent events without a dialect.
	generic bool
	// jsonRPC is set if those events are JSON-RPC messages.
	jsonRPC bool
	// path is the request's path, which selects the format of a generic error.
	path string
	// ids are those of the JSON-RPC requests that the stream responds to.
	ids []json.RawMessage
}

// apiOf identifies the API of a response. The request body must not have been released yet.
func apiOf(request *exchange.Exchange, res *http.Response) api {
	if known := request.Info.Dialect; known != nil && known.Frames(res) {
		return api{dialect: known}
	}
	if !dialect.SSE.Frames(res) {
		return api{}
	}

	// These are server-sent events of an unknown API. The request's body shows whether it is
	// JSON-RPC. If the body was not kept, the events may still reveal that.
	body, _ := request.Body.Whole(request.Length)
	ids := jsonRPCIDs(body)
	return api{generic: true, jsonRPC: len(ids) > 0, path: res.Request.URL.Path, ids: ids}
}

// jsonRPCIDs returns the IDs in a JSON-RPC request or batch, or nil for any other body.
func jsonRPCIDs(body []byte) []json.RawMessage {
	if !bytes.Contains(body, []byte(`"jsonrpc"`)) {
		return nil
	}
	var ids []json.RawMessage
	for _, call := range gjson.ParseBytes(body).Array() {
		id := call.Get("id")
		expectsResponse := call.Get("jsonrpc").Exists() && jsonscan.Valid(id.Raw)
		if expectsResponse && len(ids) < maxBatchErrors {
			ids = append(ids, json.RawMessage(id.Raw))
		}
	}
	return ids
}

// isJSONRPC reports whether the data of an event is a JSON-RPC message.
func isJSONRPC(data []byte) bool {
	// The search is much cheaper than parsing, and rules out almost all other events.
	return bytes.Contains(data, []byte(`"jsonrpc"`)) && gjson.GetBytes(data, "jsonrpc").Exists()
}

func (a api) framing() dialect.Framing {
	if a.generic {
		return dialect.SSE
	}
	return a.dialect.Framing
}

// needsWholeEvents reports whether half an event would make a client fail to parse before it reads
// an error event.
func (a api) needsWholeEvents() bool { return !a.generic || a.jsonRPC }

// progress reports what the data of an event proves: that it is the stream's last, that more must
// follow, or neither.
func (a api) progress(data []byte) (isLast, needsMore bool) {
	if a.generic {
		return string(data) == "[DONE]", false
	}
	decoded := a.dialect.Decode(string(data))
	return decoded.Done, decoded.Open
}

// errorEvent encodes an error so that the API's SDKs raise it. last is the data of the previous
// event.
func (a api) errorEvent(text string, last []byte) []byte {
	if !a.generic {
		return a.dialect.ErrorEvent(text, last)
	}
	if a.jsonRPC {
		return a.jsonRPCErrors(text)
	}
	return fmt.Appendf(nil, "data: %s\n", dialect.ErrorBody(a.path, http.StatusBadGateway, text))
}

// jsonRPCErrors returns an error event for each request ID, because MCP clients fail a call only on
// a response with its ID. If no ID is known, it returns one event without any: those clients reject
// a null ID, but not a missing one.
func (a api) jsonRPCErrors(text string) []byte {
	const format = "event: message\ndata: %s\n"
	response := map[string]any{
		"jsonrpc": "2.0",
		"error":   map[string]any{"code": jsonRPCInternalError, "message": text},
	}
	if len(a.ids) == 0 {
		return fmt.Appendf(nil, format, jsonscan.Line(response))
	}
	var events []byte
	for _, id := range a.ids {
		response["id"] = id
		events = fmt.Appendf(events, format, jsonscan.Line(response))
	}
	return events
}
