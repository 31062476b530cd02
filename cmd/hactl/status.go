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

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/observe/headline"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) statusCmd() *cobra.Command {
	var check wellCheck
	cmd := &cobra.Command{
		Use: "status", Short: "Show nodes, groups and instances as one node sees them",
		Long: `Show nodes, groups and instances as the first node that answers sees them. It is
answered without a leader too, and then exits with 3. The first line says whether
clients are served. The problems are those of all nodes that it can reach. Each cause
has one line, which ends with its code.

With --check or --wait, the exit code is 7 if there is a problem. Warnings do not count.

A fleet is shown by model and host, with each server's running and waiting requests
and its share of the last minute's requests. With more than 16 servers, the healthy
ones share a line. -o wide lists every server and node, and each problem's consequences.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.status(cmd, check) },
	}
	check.addFlags(cmd)
	return cmd
}

func (a *app) status(cmd *cobra.Command, check wellCheck) error {
	if err := check.validate(); err != nil {
		return err
	}
	resp, err := a.awaitWell(cmd, check)
	if err != nil {
		return err
	}
	if err := a.print(resp, func(t table) { statusTable(t, resp) }); err != nil {
		return err
	}
	return check.verdict(resp)
}

// fullStatus returns the status with the problems of all nodes.
func (a *app) fullStatus(cmd *cobra.Command) (*pb.StatusResponse, error) {
	resp, err := a.askStatus(cmd, &pb.StatusRequest{AskOthers: true, WithOutput: true})
	if err != nil {
		return nil, err
	}
	for _, p := range a.mixedClusters(cmd.Context(), silentAfter) {
		resp.Problems = slices.Insert(resp.Problems, 0, p.String())
		resp.ProblemDetails = slices.Insert(resp.ProblemDetails, 0, p.Proto())
		resp.Headline = nil
	}
	if resp.GetHeadline() == nil {
		resp.Headline = headline.Of(resp)
	}
	return resp, nil
}

// askStatus asks a node how the cluster stands. One that is cut off, or was removed, answers as
// well, and knows no leader: then that is asked who does, or who knows the members at least, unlike
// one that has lost its data.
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
	now := a.statusNow(cmd.Context())
	if now.GetLeaderId() == "" && (len(resp.GetMembers()) > 0 || len(now.GetMembers()) == 0) {
		return resp, nil
	}
	if err := a.close(); err != nil {
		return nil, err
	}
	a.client = nil // the next one asks the endpoints in their new order
	return ask()
}

func statusTable(t table, resp *pb.StatusResponse) {
	explained := headlineLines(t, resp)
	problems := resp.GetProblemDetails()
	for _, p := range problems {
		t.line("problem: %s%s [%s]", p.GetText(), problemAge(p.GetSinceUnixMs()), p.GetCode())
		if t.wide {
			for _, related := range p.GetRelated() {
				t.line("  related: %s [%s]", related.GetText(), related.GetCode())
			}
		}
	}
	if explained || len(problems) > 0 {
		t.line("")
	}
	if describe.IsFleet(resp) && !t.wide {
		fleetStatus(t, resp)
	} else {
		nodeStatus(t, resp)
	}
	for _, drained := range resp.GetDrainedHosts() {
		reason := ""
		if drained.GetReason() != "" {
			reason = ": " + drained.GetReason()
		}
		t.line("host %s: drained by %s%s, until 'hactl host resume %[1]s'%[4]s",
			drained.GetHost(), drained.GetBy(), problemAge(drained.GetSinceUnixMs()), reason)
	}
	unservedLine(t, resp)
	featureLines(t, resp)
	for _, warning := range resp.GetWarnings() {
		t.line("warning: %s", warning)
	}
}

// problemAge says for how long a problem has lasted, unless it is new. since is 0 if it is unknown.
func problemAge(since int64) string {
	age := time.Since(time.UnixMilli(since))
	if since == 0 || age < time.Minute {
		return ""
	}
	return " (for " + describe.Age(age) + ")"
}

// unservedLine shows the requests of all gates, if some were refused or abandoned.
func unservedLine(t table, resp *pb.StatusResponse) {
	gates := describe.Traffic(resp)
	if slices.ContainsFunc(gates, func(g *pb.GateTraffic) bool { return g.GetRefused()+g.GetAbandoned() > 0 }) {
		t.line("requests in the last minute: %s", describe.LastMinute(gates...))
	}
}

// nodeStatus shows every member, group and instance.
func nodeStatus(t table, resp *pb.StatusResponse) {
	h := resp.GetHeader()
	head := []any{"CLUSTER", "NODE", "RAFT", "LEADER", "TERM", "APPLIED", "VERSION", "UP"}
	cells := []any{
		h.GetClusterId(),
		h.GetNodeId(),
		resp.GetRaftState(),
		resp.GetLeaderId(),
		h.GetTerm(),
		resp.GetAppliedIndex(),
		resp.GetVersion(),
		(time.Duration(resp.GetUptimeMs()) * time.Millisecond).Round(time.Second),
	}
	if t.wide {
		head = append(head, "COMMIT", "PROFILE")
		cells = append(cells, resp.GetCommitIndex(), resp.GetProfile())
	}
	t.head(head...)
	t.row(cells...)
	t.line("")
	membersTable(t, resp.GetMembers())
	t.line("")
	groupsTable(t, resp.GetGroups(), resp.GetPrimaries(), resp.GetDrains())
	t.line("")
	instancesTable(t, resp.GetInstances())
	if describe.Balances(resp) {
		t.line("")
		serversTable(t, resp)
	}
	uptimesTable(t, resp.GetUptimes())
	appGatesTable(t, resp.GetAppGates())
	redundancyLines(t, resp)
	spareLines(t, resp)
	resumeLines(t, resp.GetResumeSupport())
	replicaLines(t, resp.GetReplicas())
}

func votersText(q *pb.Quorum) string {
	return fmt.Sprintf("voters: %d of %d reachable, %d can be lost", q.GetReachable(), q.GetVoters(), q.GetCanLose())
}

// redundancyLines shows how many failures the cluster and each group can survive.
func redundancyLines(t table, resp *pb.StatusResponse) {
	q := resp.GetQuorum()
	if q == nil {
		return
	}
	t.line("")
	t.line("%s", votersText(q))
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
		t.line("standbys of %s: %d of %d eligible%s",
			s.GetGroup(), s.GetEligible(), len(s.GetEligibleNodes())+len(s.GetIneligible()), names)
	}
}

// resumeLines shows what each server can continue. Neighbors with the same result share a line.
func resumeLines(t table, servers []*pb.ResumeSupport) {
	const maxNames = 3
	var nodes []string
	result := func(s *pb.ResumeSupport) [3]string { return [...]string{s.GetGroup(), s.GetModel(), s.GetDetail()} }
	for i, s := range servers {
		nodes = append(nodes, s.GetNodeId())
		if i+1 == len(servers) || result(servers[i+1]) != result(s) {
			if len(nodes) > maxNames && !t.wide {
				nodes = []string{describe.Count(len(nodes), "server")}
			}
			t.line("resume in %s on %s (model %s): %s",
				s.GetGroup(), strings.Join(nodes, ", "), cmp.Or(s.GetModel(), "unknown"), s.GetDetail())
			nodes = nil
		}
	}
}

func replicaLines(t table, replicas []*pb.ReplicaLag) {
	for _, r := range replicas {
		name := r.GetNodeId()
		if zone := r.GetOffSiteZone(); zone != "" {
			name += " (off-site, zone " + zone + ")"
		}
		t.line("lag of replica %s: %s", name, describe.Lag(r))
	}
}

func membersTable(t table, members []*pb.Member) {
	t.head("MEMBER", "ADDRESS", "ROLE", "LEADER", "REACHABLE", "CONTACT", "APPLIED", "VERSION")
	for _, m := range members {
		t.row(m.GetNodeId(), m.GetAddress(), describe.MemberRole(m), yesNo(m.GetLeader()), yesNo(m.GetReachable()),
			millis(m.GetLastContactMs()), m.GetAppliedIndex(), m.GetVersion())
	}
}

func groupsTable(t table, groups []*pb.Group, primaries []*pb.Primary, drains []*pb.Drain) {
	t.head("GROUP", "PHASE", "PRIMARY", "EPOCH", "LEASE", "AUTOMATIC", "MODEL", prose("REASON"))
	for _, g := range groups {
		s := describe.Group(g, primaries, drains)
		t.row(
			g.GetName(),
			s.Phase,
			s.Holder,
			g.GetEpoch(),
			leaseText(g.GetTtlMs(), ""),
			s.Automatic,
			modelText(g.GetDesiredModel()),
			prose(s.Reason),
		)
	}
}

func instancesTable(t table, instances []*pb.Instance) {
	t.head("INSTANCE", "GROUP", "ADDRESS", "STATE", "MODEL", "ENGINE", "TAGS", prose("REASON"))
	for _, i := range instances {
		t.row(i.GetNodeId(), i.GetGroup(), i.GetAddress(), describe.InstanceState(i), modelText(i.GetModel()),
			i.GetEngine(), tagsText(i.GetTags()), prose(i.GetReason()))
	}
}
