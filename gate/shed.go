// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"net/http"

	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/internal/primary/traffic"
)

// shed refuses a request because the gate is short of CPU. Each refusal takes time from the requests
// that are served, so it is not routed, traced or logged, and is counted without a group or a key.
func (g *Gate) shed(w http.ResponseWriter, r *http.Request, role exchange.Role) {
	failure := protocol.Overloaded(g.cfg.Node)
	g.shared.Rejections.Add(1, "", traffic.RefusedOverload)
	if role == exchange.Member || role == exchange.App {
		failure.Write(w)
		return
	}

	call := &request{Exchange: &exchange.Exchange{GRPC: isGRPC(r)}}
	call.setFailureHeaders(w.Header(), failure)
	allowOrigin(w.Header(), r)
	writeFailure(w, r, call, failure)
	if role == exchange.Client {
		g.metrics.outcomes.Add(1, "", "", traffic.Refused, traffic.RefusedOverload)
	}
}
