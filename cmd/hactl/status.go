// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/instance"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) statusCmd() *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "Show nodes, groups and instances as one node sees them",
		Long: `Show nodes, groups and instances as the first node that answers sees them. It is
answered without a leader too, and then exits with 3. The problems are those of all
nodes that it can reach.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.status(cmd) },
	}
}

func (a *app) status(cmd *cobra.Command) error {
	resp, err := a.askStatus(cmd, &pb.StatusRequest{AskOthers: true})
	if err != nil {
		return err
	}
	resp.Problems = append(a.mixedClusters(cmd.Context(), silentAfter), resp.GetProblems()...)
	if err := a.print(resp, func(t table) { statusTable(t, resp) }); err != nil {
		return err
	}
	if resp.GetLeaderId() == "" {
		next := "fix the problems listed; right after a start or a failure, wait for the election"
		if lacksMajority(resp) != nil {
			next = "start the nodes that do not answer, or fix the network between them. " + forGood
		}
		return adviceError{&hastate.NotLeaderError{}, next}
	}
	return nil
}

// askStatus asks a node how the cluster stands. One that is cut off, or was removed, answers as well, and knows no leader: then that is asked
// who does, or who knows the members at least, unlike one that has lost its data.
func (a *app) askStatus(cmd *cobra.Command, req *pb.StatusRequest) (*pb.StatusResponse, error) {
	ask := func() (*pb.StatusResponse, error) {
		return call(a, cmd, client.Repeatable, client.DefaultTimeout,
			func(ctx context.Context, cc grpc.ClientConnInterface) (*pb.StatusResponse, error) {
				return pb.NewClusterServiceClient(cc).Status(ctx, req)
			})
	}
	resp, err := ask()
	if err != nil || resp.GetLeaderId() != "" || len(a.endpoints) < 2 {
		return resp, err
	}
	if now := a.statusNow(cmd.Context()); now.GetLeaderId() == "" && (len(resp.GetMembers()) > 0 || len(now.GetMembers()) == 0) {
		return resp, nil
	}
	if err := a.close(); err != nil {
		return nil, err
	}
	a.client = nil // the next one asks the endpoints in their new order
	return ask()
}

func statusTable(t table, resp *pb.StatusResponse) {
	h := resp.GetHeader()
	for _, problem := range resp.GetProblems() {
		t.line("problem: %s", problem)
	}
	if len(resp.GetProblems()) > 0 {
		t.line("")
	}
	head := []any{"CLUSTER", "NODE", "RAFT", "LEADER", "TERM", "APPLIED", "VERSION", "UP"}
	cells := []any{
		h.GetClusterId(), h.GetNodeId(), resp.GetRaftState(), resp.GetLeaderId(), h.GetTerm(), resp.GetAppliedIndex(), resp.GetVersion(),
		(time.Duration(resp.GetUptimeMs()) * time.Millisecond).Round(time.Second),
	}
	if t.wide {
		head, cells = append(head, "COMMIT", "PROFILE"), append(cells, resp.GetCommitIndex(), resp.GetProfile())
	}
	t.head(head...)
	t.row(cells...)
	t.line("")
	membersTable(t, resp.GetMembers())
	t.line("")
	groupsTable(t, resp.GetGroups(), resp.GetPrimaries(), resp.GetDrains())
	t.line("")
	instancesTable(t, resp.GetInstances())
	redundancyLines(t, resp)
	replicaLines(t, resp.GetReplicas())
	featureLines(t, resp)
	for _, warning := range resp.GetWarnings() {
		t.line("warning: %s", warning)
	}
}

// redundancyLines shows how many failures the cluster and each group can survive.
func redundancyLines(t table, resp *pb.StatusResponse) {
	q := resp.GetQuorum()
	if q == nil { // an older node
		return
	}
	t.line("")
	t.line("voters: %d of %d reachable, %d can be lost", q.GetReachable(), q.GetVoters(), q.GetCanLose())
	for _, s := range resp.GetStandbys() {
		names := ""
		if s.GetEligible() > 0 {
			var nodes []string
			for _, id := range s.GetEligibleNodes() {
				if mode := s.GetModes()[id]; mode != "" {
					id += ": " + mode
				}
				nodes = append(nodes, id)
			}
			names = " (" + strings.Join(nodes, ", ") + ")"
		}
		t.line("standbys of %s: %d of %d eligible%s", s.GetGroup(), s.GetEligible(), len(s.GetEligibleNodes())+len(s.GetIneligible()), names)
	}
}

func replicaLines(t table, replicas []*pb.ReplicaLag) {
	for _, r := range replicas {
		name, lag := r.GetNodeId(), "unknown"
		if zone := r.GetOffSiteZone(); zone != "" {
			name += " (off-site, zone " + zone + ")"
		}
		if r.GetKnown() {
			lag = fmt.Sprintf("%d entries, %.1f s", r.GetEntries(), float64(r.GetMs())/1000)
		}
		t.line("lag of replica %s: %s", name, lag)
	}
}

func membersTable(t table, members []*pb.Member) {
	t.head("MEMBER", "ADDRESS", "ROLE", "LEADER", "REACHABLE", "CONTACT", "APPLIED", "VERSION")
	for _, m := range members {
		role := enum("MEMBER_ROLE_", m.GetRole())
		if m.GetPromoteWhenCaughtUp() {
			role += " (catching up)"
		}
		t.row(m.GetNodeId(), m.GetAddress(), role, yesNo(m.GetLeader()), yesNo(m.GetReachable()),
			millis(m.GetLastContactMs()), m.GetAppliedIndex(), m.GetVersion())
	}
}

// expired is the phase of a group whose lease has run out as far as the node that was asked knows. Its record stays as it
// was until a majority can change it.
const expired = "expired"

// phaseNow is where a group stands, as far as the node that was asked knows.
func phaseNow(p *pb.Primary) string {
	if p.GetNodeId() == "" && p.GetPhase() != pb.GroupPhase_GROUP_PHASE_VACANT {
		return expired
	}
	return enum("GROUP_PHASE_", p.GetPhase())
}

// draining is the phase of a group whose primary finishes its requests. Its record says serving until the next one has it.
const draining = "draining"

// drainText says how far a drain is, and where it leads.
func drainText(d *pb.Drain) string {
	return fmt.Sprintf("for %v, %s left, to %s within %v: %s",
		wholeSeconds(d.GetForMs()), counted(d.GetRequests(), "request"), cmp.Or(d.GetTo(), "another"), wholeSeconds(d.GetLeftMs()), d.GetReason())
}

func wholeSeconds(ms uint64) time.Duration {
	return (time.Duration(min(ms, hastate.MaxPolicyMillis)) * time.Millisecond).Round(time.Second)
}

func groupsTable(t table, groups []*pb.Group, primaries []*pb.Primary, drains []*pb.Drain) {
	t.head("GROUP", "PHASE", "PRIMARY", "EPOCH", "LEASE", "AUTOMATIC", "MODEL", prose("REASON"))
	for _, g := range groups {
		automatic, why := "on", ""
		switch {
		case g.GetPaused():
			automatic, why = "paused", g.GetPauseReason()
		case g.GetHeld():
			automatic, why = "held", "too many failovers: find the cause, then run hactl group resume "+g.GetName()
		}
		phase, holder := enum("GROUP_PHASE_", g.GetPhase()), g.GetHolder()
		i := slices.IndexFunc(primaries, func(p *pb.Primary) bool { return p.GetGroup() == g.GetName() })
		if i >= 0 && phaseNow(primaries[i]) == expired { // older nodes list none
			phase, holder = expired, ""
			why = strings.TrimSuffix("the lease of "+g.GetHolder()+" has expired, according to the queried node; "+why, "; ")
		}
		for _, d := range drains {
			if d.GetGroup() == g.GetName() && d.GetNodeId() == holder {
				phase, why = draining, strings.TrimSuffix(drainText(d)+"; "+why, "; ")
			}
		}
		t.row(g.GetName(), phase, holder, g.GetEpoch(), leaseText(g.GetTtlMs(), ""), automatic, modelText(g.GetDesiredModel()), prose(why))
	}
}

func instancesTable(t table, instances []*pb.Instance) {
	t.head("INSTANCE", "GROUP", "ADDRESS", "STATE", "MODEL", "ENGINE", "TAGS", prose("REASON"))
	for _, i := range instances {
		state := enum("INSTANCE_STATE_", i.GetState())
		switch instance.Suspended(i) {
		case instance.StandbySleep:
			state = "asleep"
		case instance.StandbyCold:
			state = "cold"
		}
		t.row(i.GetNodeId(), i.GetGroup(), i.GetAddress(), state, modelText(i.GetModel()),
			i.GetEngine(), tagsText(i.GetTags()), prose(i.GetReason()))
	}
}
