// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"encoding/json"
	"net/http"
	"net/http/pprof"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// probe is the JSON body of the health endpoints.
type probe struct {
	OK     bool   `json:"ok"`
	Reason string `json:"reason"`
	Node   string `json:"node"`
	Group  string `json:"group,omitempty"`
	Role   string `json:"role,omitempty"`
	Epoch  uint64 `json:"epoch,omitempty"`
	Leader string `json:"leader,omitempty"`
}

// handler serves the HTTP port: 200 or 503 with a JSON reason, for load
// balancers, and the metrics.
func (n *Node) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", n.probeLive)
	mux.HandleFunc("GET /readyz", n.probeReady)
	mux.HandleFunc("GET /primary", func(w http.ResponseWriter, r *http.Request) { n.probeRole(w, r, true) })
	mux.HandleFunc("GET /standby", func(w http.ResponseWriter, r *http.Request) { n.probeRole(w, r, false) })
	mux.Handle("GET /metrics", promhttp.HandlerFor(n.metrics.registry, promhttp.HandlerOpts{MaxRequestsInFlight: maxProbes}))
	if n.cfg.PProf {
		mux.HandleFunc("GET /debug/pprof/", pprof.Index)
		mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	}
	return mux
}

// maxProbes is how many connections the HTTP port has at a time. At the limit the longest idle ones are
// closed, so that leaked connections neither starve a probe nor use up the file descriptors.
const maxProbes = 128

func newHTTPServer(h http.Handler) *http.Server {
	s := &http.Server{
		Handler: h, ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 10 * time.Second,
		WriteTimeout: 10 * time.Second, MaxHeaderBytes: 16 << 10,
	}
	// One that has its answer must not keep the next probe waiting: whoever sent that would take this node for dead.
	s.SetKeepAlivesEnabled(false)
	return s
}

// probeLive answers whether the process is of use at all: restarting it would
// help if it is not.
func (n *Node) probeLive(w http.ResponseWriter, _ *http.Request) {
	p := n.newProbe()
	p.OK, p.Reason = true, "running"
	if d := n.dir.Log.Stalled(); d > n.cfg.Profile.Stall {
		p.OK, p.Reason = false, "a Raft log write has been stalled for "+d.Round(time.Millisecond).String()
	}
	writeProbe(w, p)
}

// probeReady answers whether this node can serve the API.
func (n *Node) probeReady(w http.ResponseWriter, _ *http.Request) {
	p := n.newProbe()
	p.OK, p.Reason = n.Ready()
	writeProbe(w, p)
}

// probeRole answers for the instance beside this node: /primary is 200 only
// while its lease is valid and it serves, /standby while it is ready, is not
// the primary and is eligible to take over.
func (n *Node) probeRole(w http.ResponseWriter, r *http.Request, primary bool) {
	p := n.newProbe()
	p.Group = r.URL.Query().Get("group")
	if p.Group == "" {
		p.Group = n.onlyGroup()
	}
	h, ok := n.holders[p.Group]
	if !ok {
		p.Reason = "this node has no instance of this group"
		writeProbe(w, p)
		return
	}
	s := h.Status()
	_, serves := h.Primary()
	p.Role = s.Role.Kind.String()
	if serves {
		p.Epoch = s.Epoch
	}
	ready := s.Status.State == pb.InstanceState_INSTANCE_STATE_READY
	switch {
	case serves:
		p.OK, p.Reason = primary, "this instance is the primary"
	case !s.Known:
		p.Reason = "the model server has not responded yet"
	case primary:
		p.Reason = "this instance is not the primary (" + s.Phase + ")"
	case n.knowsNoLeader():
		p.Reason = "no leader is known: this node cannot be promoted"
	case s.Stopping:
		p.Reason = "the node is stopping"
	case !ready:
		p.Reason = "the model server is " + stateWord(s.Status.State) + ": " + s.Status.Reason
	default:
		why := n.ineligible(r.Context(), p.Group, h)
		p.OK, p.Reason = why == "", cmp.Or(why, "this instance is a ready standby")
	}
	writeProbe(w, p)
}

func (n *Node) knowsNoLeader() bool {
	_, leader := n.Leader()
	return leader == ""
}

// stateWord is an instance's state as people write it.
func stateWord(s pb.InstanceState) string {
	return strings.ToLower(strings.TrimPrefix(s.String(), "INSTANCE_STATE_"))
}

// onlyGroup is the group meant when none is named: the one beside this node if
// there is one, else the default.
func (n *Node) onlyGroup() string {
	if len(n.cfg.Instances) == 1 {
		return n.cfg.Instances[0].Group
	}
	return hastate.DefaultGroup
}

func (n *Node) newProbe() probe {
	_, leader := n.Leader()
	return probe{Node: n.cfg.NodeID, Leader: leader}
}

func writeProbe(w http.ResponseWriter, p probe) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	if !p.OK {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_ = json.NewEncoder(w).Encode(p) // the client is gone: nobody to tell
}
