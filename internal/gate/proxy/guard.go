// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// guard applies the results of Resolve and Authorize to the part of the request that has yet to come.
func (c *content) guard(found *names) {
	call := c.call
	limited := call.grant.mayName != nil
	if late := found.late; late != nil || limited {
		c.checkRest = func(fields *reqinfo.Fields) *protocol.Failure { return call.checkFields(fields, late) }
	}
	if limited && call.GRPC && inference.NamesModelInMessage(call.Info.ServerPath) {
		c.checkMessages()
	}
	if call.checksSocket() {
		c.r.Header.Del("Sec-Websocket-Extensions") // the gate could not read compressed messages
	}
}

// checkFields checks what the body has named since the last call. late is names.late.
func (call *request) checkFields(fields *reqinfo.Fields, late *protocol.Failure) *protocol.Failure {
	if late != nil {
		model, _ := fields.Model() // the server judges a malformed body
		if route, named := routeNaming(call.head.routes, model); named && route.Group != call.Group {
			return late
		}
	}
	for _, adapter := range fields.TakeAdapters() {
		if call.grant.lacks != nil && call.grant.lacks(adapter) {
			return modelForbidden(&call.head, adapter)
		}
	}
	return nil
}

// checksSocket reports whether the request opens a WebSocket of a known API, whose messages may name a
// model that its key lacks.
func (call *request) checksSocket() bool {
	return call.head.webSocket && call.grant.lacks != nil &&
		(call.Info.Dialect != nil || inference.MayBeKnown(call.head.method, call.Info.ServerPath))
}
