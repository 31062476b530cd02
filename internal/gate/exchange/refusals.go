// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"fmt"
	"net/http"

	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// Reject counts a refusal under the metric label reason, and returns its failure, marked as final.
func (e *Exchange) Reject(reason string, failure *protocol.Failure) *protocol.Failure {
	e.Config.Rejections.Add(1, e.Label(), reason)
	failure.Rejection = reason
	failure.Final = true
	return failure
}

// TooLarge refuses a body that exceeds MaxBody.
func (e *Exchange) TooLarge() *protocol.Failure {
	return e.Reject("body", &protocol.Failure{
		Status: http.StatusRequestEntityTooLarge,
		Reason: fmt.Sprintf("the request body exceeds the limit of %d bytes", e.MaxBody),
	})
}

// CheckServerKey protects the endpoints on which vLLM does not check its API key. The server may
// have several keys, so the gate lets it judge: it sends the client's credentials to /v1/models,
// which the server does guard, and refuses the client if that does. A client with one of the gate's
// own keys needs no check. channel returns the channel to the server of the attempt req.
func (e *Exchange) CheckServerKey(req *http.Request, channel func(*http.Request) upstream.Channel) *protocol.Failure {
	hasGateKey := e.KeyName != ""
	if !e.Protect || hasGateKey || !inference.Unguarded(req.Method, req.URL.Path) {
		return nil
	}
	status, _, err := channel(req).Do(req.Context(), upstream.RenderTimeout, http.MethodGet, "/v1/models", nil)
	if err != nil {
		return protocol.UnavailableIf(true, "cannot check the API key: "+err.Error())
	}
	if status == http.StatusUnauthorized {
		return e.Reject("key", protocol.Unauthorized())
	}
	return nil
}

// Moved reports whether the request comes from a server that was lost, or has waited for one.
func (e *Exchange) Moved() bool { return e.Result.Retries > 0 || e.From.Moved }

// Lost reports whether a server has failed while it had the request.
func (e *Exchange) Lost() bool { return e.Result.Lost || e.From.Lost }

// GotError reports whether a server of a pool has answered the request with 500.
func (e *Exchange) GotError() bool { return e.Result.GotError || e.From.GotError }

// MaxKept returns how full the gate's buffer may get with the request's body. On a route with
// client limits, half of the buffer is reserved for clients with few requests in progress.
func (e *Exchange) MaxKept() int64 {
	const fewRequests = 16
	if e.Client != nil && e.Client.Running() > fewRequests {
		return e.Config.Limits.KeptBytes / 2
	}
	return e.Config.Limits.KeptBytes
}
