// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/hastate/hastate/gate/internal/inference"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/upstream"
)

// Reject counts a refusal and makes it final.
func (x *Exchange) Reject(reason string, f *protocol.Failure) *protocol.Failure {
	x.Config.Rejections.WithLabelValues(x.Label(), reason).Inc()
	f.Final = true
	return f
}

// TooLarge refuses a body that exceeds MaxBody.
func (x *Exchange) TooLarge() *protocol.Failure {
	return x.Reject("body", &protocol.Failure{
		Status: http.StatusRequestEntityTooLarge,
		Reason: fmt.Sprintf("the request body exceeds the limit of %d bytes", x.MaxBody),
	})
}

// Unauthorized refuses a request without a valid key.
func (x *Exchange) Unauthorized() *protocol.Failure {
	return x.Reject("key", &protocol.Failure{
		Status: http.StatusUnauthorized,
		Reason: "the API key is missing or invalid",
	})
}

// CheckServerKey keeps a client without the server's key from the routes on which vLLM checks none.
// It asks the server of an attempt, which may have several keys, on a route that is guarded.
func (x *Exchange) CheckServerKey(req *http.Request, channel func(*http.Request) upstream.Channel) *protocol.Failure {
	if !x.Protect || x.KeyName != "" || !inference.Unguarded(req.Method, req.URL.Path) {
		return nil
	}
	status, _, err := channel(req).Do(req.Context(), upstream.RenderTimeout, http.MethodGet, "/v1/models", nil)
	switch {
	case err != nil:
		return protocol.UnavailableIf(true, "cannot check the API key: "+err.Error())
	case status == http.StatusUnauthorized:
		return x.Unauthorized()
	}
	return nil
}

// CheckCrashes refuses a request that has crashed three servers. Otherwise it identifies the
// request in toGate, unless that is nil.
func (x *Exchange) CheckCrashes(toGate http.Header) *protocol.Failure {
	if x.Digest == "" {
		return nil
	}
	switch r := x.Config.Suspects.Get(x.Digest, time.Now()); {
	case r.Refused && x.Trusted():
		return protocol.Refuse(protocol.RefusedSuspect+r.Encode(time.Now()), "the request has crashed model servers")
	case r.Refused:
		return x.Reject("crash", &protocol.Failure{
			Status: http.StatusBadRequest,
			Code:   "request_crashes_server",
			Reason: fmt.Sprintf(
				"this request has crashed the model server three times, and is refused for another %v: "+
					"change it, or have the operator check the server's logs",
				time.Until(r.Expires).Round(time.Second)),
		})
	case toGate != nil:
		toGate.Set(protocol.HeaderDigest, x.Digest+";"+strconv.Itoa(int(r.Level())))
	}
	return nil
}

// MaxKept is how full the gate's buffer may get with the request's body. On a route with client
// limits, half of it is reserved for clients with few requests in progress.
func (x *Exchange) MaxKept() int64 {
	const few = 16
	if x.Client != nil && x.Client.Running() > few {
		return x.Config.Limits.KeptBytes / 2
	}
	return x.Config.Limits.KeptBytes
}
