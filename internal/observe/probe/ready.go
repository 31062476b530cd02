// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"maps"
	"net/http"
	"slices"

	"github.com/hastate/hastate/internal/primary/holder"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// probeReady answers whether this node can serve the API. docs/reference/hosts.md has its parameters.
func (s *Server) probeReady(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	p := s.newProbe()
	p.OK, p.Reason = s.cfg.Ready()
	budget := query.Get("budget") == "true"
	// A disruption budget counts ready pods, so a node that could not replace another must fail.
	// But the Service needs gates: if no node is healthy, they all stay, to hold requests or use a
	// fallback.
	if budget {
		if strict := s.checkServers(p, whyNotWorking); !strict.OK && s.cfg.HealthyPeer(r.Context()) {
			writeProbe(w, strict)
			return
		}
	}
	gateCounts := budget || query.Get("gate") == "true"
	if !p.OK && gateCounts && s.cfg.Gate != nil && s.cfg.Gate(r.Context(), query.Get("group")) == nil {
		p.OK = true
		p.Reason = "only the gate can serve: " + p.Reason
	}
	if query.Get("start") == "true" {
		p = s.checkServers(p, whyNotStarted)
	} else if query.Get("instances") == "true" {
		p = s.checkServers(p, func(h *holder.Holder) string { return whyNotLoaded(h, h.Status()) })
	}
	writeProbe(w, p)
}

// checkServers fails a passing result if a model server has a problem.
func (s *Server) checkServers(p Result, problem func(*holder.Holder) string) Result {
	if !p.OK {
		return p
	}
	for _, group := range slices.Sorted(maps.Keys(s.cfg.Holders)) {
		if why := problem(s.cfg.Holders[group]); why != "" {
			p.OK = false
			p.Reason = why
			p.Group = group
			break
		}
	}
	return p
}

// whyNotWorking is empty if a model server could replace another.
func whyNotWorking(h *holder.Holder) string {
	if h.WhyNotWorking() == "" {
		return ""
	}
	return "the model server does not work" + seeStatus
}

// whyNotStarted is like whyNotLoaded, but it makes the server load, and a cold standby must have
// done so once.
func whyNotStarted(h *holder.Holder) string {
	h.TryServer()
	st := h.Status()
	if !st.NeverRan {
		return whyNotLoaded(h, st)
	}
	if st.PromoteError != "" {
		return "the model server has failed to start" + seeStatus
	}
	return "the cold standby has not started its model server yet"
}

// whyNotLoaded is empty if a model server is ready, or is a sleeping or cold standby.
func whyNotLoaded(h *holder.Holder, st holder.Snapshot) string {
	switch state := st.Status.State; {
	case !st.Known:
		return "the model server has not responded yet"
	case state == pb.InstanceState_INSTANCE_STATE_READY,
		state == pb.InstanceState_INSTANCE_STATE_WARM && h.StandbyMode().Suspends():
		return ""
	default:
		return describeState(state)
	}
}
