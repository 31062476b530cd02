// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"

	"github.com/hastate/hastate/internal/gate/downstream"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/traffic"
)

// mustShed reports whether the gate is too short of CPU for a request, and its key is a cause of that.
// A health check still passes, or a load balancer would move all of the load to the next gate.
func (g *Gate) mustShed(r *http.Request) bool {
	backlog := &g.shared.Pacer.Backlog
	return backlog.IsFull() && !inference.HealthCheck(r.Method, r.URL.Path) && backlog.HasShare(g.nameInBacklog(r))
}

// nameInBacklog returns the name of a request's key without waiting for anything. All requests without
// a known key share "", so that made-up keys gain nothing.
func (g *Gate) nameInBacklog(r *http.Request) string {
	switch keys := offeredKeys(r); {
	case g.hasPass(r):
		return r.Header.Get(protocol.HeaderClient)
	case len(keys) == 0 || !g.requiresKeys():
		return ""
	case g.shared.IsApp:
		return g.client.KeyNames.Name(r.Context(), g.cfg.Group, keys, 0)
	default:
		return g.cfg.APIKeys.file.Name(keys[0])
	}
}

// shed refuses such a request. Each refusal takes time from the requests that are served, so it is
// not routed, traced or logged, and is counted without a group or a key.
func (g *Gate) shed(w http.ResponseWriter, r *http.Request, role exchange.Role) {
	name := "the gate of node " + g.cfg.Node
	if g.shared.IsApp {
		name = "the application gate"
	}
	failure := protocol.Overloaded(name)
	g.shared.Rejections.Add(1, "", traffic.RefusedOverload)

	// net/http reads a small body itself. A close with the rest of a larger one unread could discard
	// the response.
	if conn := downstream.ConnOf(r); conn != nil && r.ProtoMajor == 1 && isUploadLength(r.ContentLength) {
		w.Header().Set("Connection", "close")
		conn.Linger(g.cfg.Limits.Slow)
	}

	if role == exchange.Member || role == exchange.App {
		failure.Write(w)
		return
	}
	call := unrouted(r)
	call.setFailureHeaders(w.Header(), failure)
	allowOrigin(w.Header(), r)
	if call.GRPC {
		writeFailure(w, r, call, failure)
	} else {
		writeErrorBody(w, failure.Status, g.shedBody(r.URL.Path, failure))
	}

	if role == exchange.Client {
		const isWork = true
		g.shared.Traffic.CountEnding(traffic.Ending{Outcome: traffic.Refused, Reason: traffic.RefusedOverload}, isWork)
		g.metrics.outcomes.Add(1, "", "", traffic.Refused, traffic.RefusedOverload)
	}
}

// encodedRefusal is the body with which a gate sheds the requests for a path.
type encodedRefusal struct {
	path string
	body []byte
}

// shedBody is errorBody for the failure of shed. A flood repeats its path, so the last one is kept.
func (g *Gate) shedBody(path string, failure *protocol.Failure) []byte {
	last := g.lastShed.Load()
	if last == nil || last.path != path {
		last = &encodedRefusal{path: path, body: errorBody(path, failure, failure.Reason)}
		g.lastShed.Store(last)
	}
	return last.body
}
