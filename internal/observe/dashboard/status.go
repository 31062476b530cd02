// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"context"
	"slices"

	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/observe/headline"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Severity levels, which are also CSS classes.
const (
	good    = "good"
	warning = "warning"
	bad     = "bad"
	planned = "planned"
	unknown = "unknown"
)

// levels has the class for each level of a headline.
var levels = map[string]string{
	headline.OK:       good,
	headline.Notice:   planned,
	headline.Warning:  warning,
	headline.Critical: bad,
}

type statusView struct {
	*pb.StatusResponse
	Advice string
	// Causes are the problems that get a line.
	Causes []*pb.Problem
	Cards  []groupView
	Caller auth.Principal
	// Locked says why the buttons are disabled. It is empty if they are not.
	Locked string
	// Hosts is set for a fleet. ClientGates then leaves out the idle gates of its servers' nodes.
	Hosts       []*describe.Host
	ClientGates []*pb.GateStatus
	// ListedHosts get a line each.
	ListedHosts []hostView
	// HealthyHosts share one line.
	HealthyHosts []hostView
	// IdleGates were taken out of ClientGates, and share one line.
	IdleGates []*pb.GateStatus
	// ListedAppGates get a line each.
	ListedAppGates []*pb.AppGateStatus
	// HealthyAppGates share one line.
	HealthyAppGates []*pb.AppGateStatus
}

// Requests sums the last minute's requests of the gates that have reported.
func (v statusView) Requests() string {
	return describe.LastMinute(describe.Traffic(v.StatusResponse)...)
}

// Reachable lists the members that respond. The page reloads the certificates when that changes.
func (v statusView) Reachable() (ids []string) {
	for _, m := range v.GetMembers() {
		if m.GetReachable() {
			ids = append(ids, m.GetNodeId())
		}
	}
	return ids
}

// Keys returns the last minute's requests by API key.
func (v statusView) Keys() []describe.KeyTraffic { return describe.ByKey(v.StatusResponse) }

type groupView struct {
	*pb.Group
	State describe.GroupState
	// Level is that of the primary.
	Level string
	// Clients says whether its clients are served.
	Clients *pb.GroupHeadline
	// NoStandby is set if no instance could replace the primary.
	NoStandby bool
	// Instances has the primary first.
	Instances []instanceView
	// Pool is set for a balanced group, and in a fleet. It is shown instead of Instances.
	Pool *describe.Pool
	// Tables are the pool's servers.
	Tables []serverTable
}

// serverTable is collapsed if Healthy is set.
type serverTable struct {
	Servers []describe.Server
	Healthy bool
}

// IsTarget reports whether a switchover to a node is offered.
func (v groupView) IsTarget(node string) bool {
	return slices.ContainsFunc(v.Instances, func(in instanceView) bool { return in.Target && in.GetNodeId() == node })
}

type instanceView struct {
	*pb.Instance
	Role   string
	Level  string
	Health string
	Why    string
	Uptime *pb.ServerUptime
	// Target reports whether a switchover to the instance is offered.
	Target bool
}

func (s *Server) status(ctx context.Context, _ string) (any, error) {
	st, err := s.nodes.status(ctx)
	if err != nil {
		return nil, err
	}
	v := newStatusView(st)
	v.Caller = s.caller
	if !s.may(auth.Operator) {
		v.Locked = "The buttons need the operator role."
	}
	return v, nil
}

func newStatusView(st *pb.StatusResponse) statusView {
	v := statusView{StatusResponse: st, ClientGates: st.GetGates()}
	v.ListedAppGates, v.HealthyAppGates = describe.SplitAppGates(st.GetAppGates())
	if describe.IsFleet(st) {
		v.Hosts = describe.Hosts(st)
		v.ListedHosts, v.HealthyHosts = splitHosts(v.Hosts, st.GetReplicas())
		v.ClientGates = slices.DeleteFunc(slices.Clone(st.GetGates()), func(g *pb.GateStatus) bool {
			first := slices.ContainsFunc(v.Hosts, func(h *describe.Host) bool {
				return h.Members[0].GetNodeId() == g.GetNodeId()
			})
			return !first && describe.LastMinute(g.GetTraffic()) == ""
		})
	}
	v.ClientGates, v.IdleGates = splitIdle(v.ClientGates)
	v.Causes = st.GetProblemDetails()
	for _, g := range st.GetGroups() {
		v.Cards = append(v.Cards, newGroupView(g, st))
	}
	if st.GetLeaderId() == "" {
		v.Advice = describe.NoLeaderAdvice(st)
		v.Locked = "The buttons need a leader."
	}
	return v
}

type hostView struct {
	*describe.Host
	// Lags are those of its reachable replicas that are worth a line.
	Lags []*pb.ReplicaLag
}

func splitHosts(hosts []*describe.Host, replicas []*pb.ReplicaLag) (listed, healthy []hostView) {
	for _, host := range hosts {
		view := hostView{Host: host}
		for _, lag := range replicas {
			runsHere := func(m *pb.Member) bool { return m.GetNodeId() == lag.GetNodeId() && m.GetReachable() }
			if describe.NotableLag(lag) && slices.ContainsFunc(host.Members, runsHere) {
				view.Lags = append(view.Lags, lag)
			}
		}
		if host.Reachable == len(host.Members) && len(view.Lags) == 0 {
			healthy = append(healthy, view)
		} else {
			listed = append(listed, view)
		}
	}
	return listed, healthy
}

// splitIdle separates the gates that have reported a minute without requests.
func splitIdle(gates []*pb.GateStatus) (others, idle []*pb.GateStatus) {
	for _, gate := range gates {
		if gate.GetTraffic() != nil && describe.LastMinute(gate.GetTraffic()) == "" {
			idle = append(idle, gate)
		} else {
			others = append(others, gate)
		}
	}
	return others, idle
}

func newGroupView(g *pb.Group, st *pb.StatusResponse) groupView {
	v := groupView{Group: g, State: describe.Group(g, st.GetPrimaries(), st.GetDrains()), Level: bad}
	switch v.State.Phase {
	case "serving":
		v.Level = good
	case describe.Draining:
		v.Level = planned
	}
	for _, clients := range st.GetHeadline().GetGroups() {
		if clients.GetGroup() == g.GetName() {
			v.Clients = clients
		}
	}
	if pool := describe.NewPool(g, st); pool.Balanced || describe.IsFleet(st) {
		listed, healthy := describe.SplitServers(pool, st)
		v.Pool = &pool
		v.Tables = []serverTable{{Servers: listed}, {Servers: healthy, Healthy: true}}
	}
	serving := v.Level == good
	if serving && st.GetFailingPrimaries()[g.GetName()] != "" {
		v.Level = bad
		v.State.Phase = "failing"
	}
	var standbys *pb.Standbys
	i := slices.IndexFunc(st.GetStandbys(), func(s *pb.Standbys) bool { return s.GetGroup() == g.GetName() })
	if i >= 0 {
		standbys = st.GetStandbys()[i]
		v.NoStandby = standbys.GetEligible() == 0
	}
	for _, in := range st.GetInstances() {
		if in.GetGroup() != g.GetName() {
			continue
		}
		row := instanceView{
			Instance: in,
			Role:     "standby",
			Level:    unknown,
			Health:   describe.InstanceState(in),
			Why:      in.GetReason(),
			Uptime:   describe.UptimeOf(in, st),
		}
		if in.GetNodeId() == v.State.Holder {
			row.Role = "primary"
			row.Level = v.Level
			v.Instances = slices.Insert(v.Instances, 0, row)
			continue
		}
		if in.GetNodeId() == g.GetHolder() {
			row.Role = "former primary"
		}
		if slices.Contains(standbys.GetEligibleNodes(), in.GetNodeId()) {
			row.Role = "eligible standby"
			row.Level = planned
		}
		for _, no := range standbys.GetIneligible() {
			if no.GetNodeId() == in.GetNodeId() {
				row.Role = "ineligible standby"
				row.Level = warning
				row.Why = no.GetReason()
			}
		}
		// An operator may also choose a ready instance that automatic failover would not.
		row.Target = serving && (row.Level == planned || in.GetState() == pb.InstanceState_INSTANCE_STATE_READY)
		v.Instances = append(v.Instances, row)
	}
	return v
}
