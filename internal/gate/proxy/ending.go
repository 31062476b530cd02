// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/traffic"
)

// shortestTimeout tells a client that has timed out from one that has changed its mind.
const shortestTimeout = 2 * time.Second

// classify sets the Ending and the Cause of a client's request.
func (call *request) classify(outcome *exchange.Outcome, key *clientKey) {
	end := func(kind, reason, cause string) {
		outcome.Ending = traffic.Ending{Group: call.knownGroup(), Key: key.name, Outcome: kind, Reason: reason}
		outcome.Cause = cause
	}
	responded := call.Result.Status != 0
	clientLeft := outcome.Code == codeGone || !outcome.Complete

	switch {
	case call.Slow.Load():
		end(traffic.Abandoned, traffic.AbandonedCanceled, "the client stopped sending its request")
	case outcome.Code >= http.StatusInternalServerError && call.failure != nil:
		end(traffic.Failed, traffic.FailedAtGate, call.failure.Reason)
	case outcome.Code >= http.StatusInternalServerError || call.Result.Fault != nil:
		end(traffic.Failed, traffic.FailedAtServer, "the model server reported an error")
	case outcome.Code >= http.StatusBadRequest && outcome.Code != codeGone:
		end(traffic.Refused, call.refusalReason(outcome.Code, key), call.refusalCause())
	case outcome.Broken() && responded:
		end(traffic.Failed, traffic.FailedCut, "the response was cut")
	case !clientLeft:
		end(traffic.Served, "", "")
	case !responded && !call.endedByClient(*outcome):
		end(traffic.Failed, traffic.FailedAtGate, "the client gave up while no server could take the request")
	case !call.reply.firstOutput.IsZero():
		end(traffic.Abandoned, traffic.AbandonedCanceled, "the client left during the response")
	case time.Since(call.Began) < shortestTimeout:
		end(traffic.Abandoned, traffic.AbandonedCanceled, "the client left before any output")
	default:
		end(traffic.Abandoned, traffic.AbandonedTimeout, "the client gave up waiting for output")
	}
}

// refusalReason returns the reason for a 4xx status, whether a gate or a server has sent it.
func (call *request) refusalReason(status int, key *clientKey) string {
	// An application gate may find another fault first, because it leaves the key to the members.
	if key.missing && call.failure != nil {
		return traffic.RefusedKey
	}

	switch status {
	case http.StatusUnauthorized:
		return traffic.RefusedKey
	case http.StatusForbidden:
		return traffic.RefusedForbidden
	case http.StatusNotFound:
		return traffic.RefusedNotFound
	case http.StatusRequestEntityTooLarge:
		return traffic.RefusedTooLarge
	case http.StatusTooManyRequests:
		if call.Result.RefusedByMember || isOwnLimit(call.failure) {
			return traffic.RefusedLimit
		}
		return traffic.RefusedOverload
	}
	return traffic.RefusedInvalid
}

// refusalCause explains a 4xx. It never has a server's message, which may quote the request.
func (call *request) refusalCause() string {
	switch {
	case call.failure != nil:
		return call.failure.Reason
	case call.Result.RefusedByMember:
		return call.Result.MemberReason
	}
	return "the model server refused the request"
}

func (call *request) rejectedFor(reason string) bool {
	return call.failure != nil && call.failure.Rejection == reason
}

// knownGroup returns the request's group, or "" if that is only the default for a model that was
// not found or not read, or a name that the client may have made up.
func (call *request) knownGroup() string {
	unrouted := call.Role == exchange.Client && !call.target.resolved && call.head.hasChoice()
	if unrouted || call.rejectedFor("model") {
		return ""
	}
	if slices.ContainsFunc(call.Config.Routes, func(route exchange.Policy) bool { return route.Group == call.Group }) {
		return call.Group
	}
	return call.Label()
}
