// SPDX-License-Identifier: Apache-2.0

// Package probe serves a node's HTTP port: health probes for load balancers, metrics and profiles.
package probe

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"net/http/pprof"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/consensus/raftnode"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/vip"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/security/tlscert"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Config is what the probes and metrics read.
type Config struct {
	NodeID  string
	Dir     *datadir.Dir
	Raft    *raftnode.Node
	Holders map[string]*holder.Holder
	// Gate returns why the gate cannot serve a group. It is nil on a node without a gate.
	Gate func(ctx context.Context, group string) error
	// VirtualAddress is nil on a node without a gate.
	VirtualAddress *vip.Address
	// Ready and Leader are the methods of node.Node.
	Ready  func() (bool, string)
	Leader func() (address, id string)
	// Ineligible is why the local instance of a group could not take over now, or empty if it
	// could.
	Ineligible   func(ctx context.Context, group string, h *holder.Holder) string
	Certificates []*tlscert.Certificate
	// HealthyPeer reports whether another member is ready, and its model servers work.
	HealthyPeer func(ctx context.Context) bool
	// Servers are the local model servers by group.
	Servers map[string]adapter.Config
	// Collectors are further metrics.
	Collectors []prometheus.Collector
	PProf      bool
}

// Server is the server of the HTTP port.
type Server struct {
	*http.Server
	// Registry has the metrics.
	Registry *prometheus.Registry
	cfg      Config
}

// New returns a server that is not listening yet.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, Registry: prometheus.NewRegistry()}
	s.Registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		nodeCollector(cfg),
	)
	s.Registry.MustRegister(cfg.Collectors...)
	s.Server = &http.Server{
		Handler: s.handler(), ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 10 * time.Second,
		WriteTimeout: 10 * time.Second, MaxHeaderBytes: 16 << 10,
	}
	// One that has its answer must not keep the next probe waiting: whoever sent that would take
	// this node for dead.
	s.SetKeepAlivesEnabled(false)
	return s
}

// Result is the JSON body of the health endpoints.
type Result struct {
	OK     bool   `json:"ok"`
	Reason string `json:"reason"`
	Node   string `json:"node"`
	Group  string `json:"group,omitempty"`
	Role   string `json:"role,omitempty"`
	Epoch  uint64 `json:"epoch,omitempty"`
	Leader string `json:"leader,omitempty"`
	// StandbyMode is sleep or cold, or empty for hot.
	StandbyMode string `json:"standby_mode,omitempty"`
}

// handler serves the HTTP port: 200 or 503 with a JSON reason, for load
// balancers, and the metrics.
func (s *Server) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", s.probeLive)
	mux.HandleFunc("GET /readyz", s.probeReady)
	mux.HandleFunc("GET /gate", s.probeGate)
	mux.HandleFunc("GET /address-in-use", s.probeAddressInUse)
	mux.HandleFunc("GET /primary", func(w http.ResponseWriter, r *http.Request) { s.probeRole(w, r, true) })
	mux.HandleFunc("GET /standby", func(w http.ResponseWriter, r *http.Request) { s.probeRole(w, r, false) })
	mux.Handle("GET /metrics", promhttp.HandlerFor(s.Registry, promhttp.HandlerOpts{
		MaxRequestsInFlight: MaxConnections,
	}))
	mux.HandleFunc("GET /metrics/server", s.serverMetrics)
	if s.cfg.PProf {
		mux.HandleFunc("GET /debug/pprof/", pprof.Index)
		mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	}
	return mux
}

// MaxConnections is how many connections the HTTP port has at a time. At the limit the longest idle
// ones are closed, so that leaked connections neither starve a probe nor use up the file
// descriptors.
const MaxConnections = 128

// probeLive answers whether the process is of use at all: restarting it would
// help if it is not. A restart does not fix a disk, so storage trouble does not count.
func (s *Server) probeLive(w http.ResponseWriter, r *http.Request) {
	p := s.newProbe()
	p.OK = true
	p.Reason = "running"
	if r.URL.Query().Has("address") {
		if err := s.checkAddress(r); err != nil {
			p.Reason = err.Error()
			p.OK = false
		}
	}
	writeProbe(w, p)
}

// probeGate answers whether the gate can forward a request now. Unlike /readyz, it needs no leader.
func (s *Server) probeGate(w http.ResponseWriter, r *http.Request) {
	p := s.newProbe()
	p.Group = r.URL.Query().Get("group")
	if s.cfg.Gate == nil {
		p.Reason = "this node has no gate"
	} else if err := s.cfg.Gate(r.Context(), p.Group); err != nil {
		p.Reason = err.Error()
	} else {
		p.OK = true
		p.Reason = "the gate can serve"
	}
	writeProbe(w, p)
}

// probeRole answers for the instance beside this node: /primary is 200 only
// while its lease is valid and it serves, /standby while it is ready, is not
// the primary and is eligible to take over. So is a sleeping or cold standby, unless
// the request has awake=true, which is for load balancers that send it traffic.
func (s *Server) probeRole(w http.ResponseWriter, r *http.Request, primary bool) {
	p := s.newProbe()
	p.Group = r.URL.Query().Get("group")
	if p.Group == "" {
		p.Group = s.onlyGroup()
	}
	h, ok := s.cfg.Holders[p.Group]
	if !ok {
		p.Reason = "this node has no instance of this group"
		writeProbe(w, p)
		return
	}
	st := h.Status()
	_, serves := h.Primary()
	p.Role = st.Role.Kind.String()
	if serves {
		p.Epoch = st.Epoch
	}
	ready := st.Status.State == pb.InstanceState_INSTANCE_STATE_READY
	if mode := h.StandbyMode(); mode.Suspends() {
		p.StandbyMode = string(mode)
	}
	suspended := p.StandbyMode != "" && st.Status.State == pb.InstanceState_INSTANCE_STATE_WARM
	switch {
	case serves:
		p.OK = primary
		p.Reason = "this instance is the primary"
	case !st.Known:
		p.Reason = "the model server has not responded yet"
	case primary:
		p.Reason = "this instance is not the primary (" + st.Phase + ")"
	case s.knowsNoLeader():
		p.Reason = "no leader is known: this node cannot be promoted"
	case st.Stopping:
		p.Reason = "the node is stopping"
	case suspended && r.URL.Query().Get("awake") != "true":
		why := withoutQuote(s.cfg.Ineligible(r.Context(), p.Group, h))
		p.OK = why == ""
		p.Reason = cmp.Or(why, "this instance is a standby that wakes when it is needed")
	case ready && r.URL.Query().Get("awake") == "true" && !h.Awake():
		p.Reason = "the model server is about to be suspended"
	case !ready:
		p.Reason = describeState(st.Status.State)
	default:
		why := withoutQuote(s.cfg.Ineligible(r.Context(), p.Group, h))
		p.OK = why == ""
		p.Reason = cmp.Or(why, "this instance is a ready standby")
	}
	writeProbe(w, p)
}

func (s *Server) knowsNoLeader() bool {
	_, leader := s.cfg.Leader()
	return leader == ""
}

// stateWord is an instance's state as people write it.
func stateWord(s pb.InstanceState) string {
	return strings.ToLower(strings.TrimPrefix(s.String(), "INSTANCE_STATE_"))
}

func (s *Server) newProbe() Result {
	_, leader := s.cfg.Leader()
	return Result{Node: s.cfg.NodeID, Leader: leader}
}

func writeProbe(w http.ResponseWriter, p Result) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	if !p.OK {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_ = json.NewEncoder(w).Encode(p) // the client is gone: nobody to tell
}

// onlyGroup is the group meant when none is named: the one beside this node if
// there is one, else the default.
func (s *Server) onlyGroup() string {
	if len(s.cfg.Holders) == 1 {
		for group := range s.cfg.Holders {
			return group
		}
	}
	return hastate.DefaultGroup
}
