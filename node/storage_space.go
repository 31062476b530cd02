// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/consensus/diskguard"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const freeUp = "free up space on that disk, outside the data directory, or enlarge it"

// openDiskGuard adds the tasks that keep the store within the disks.
func (n *Node) openDiskGuard() {
	n.diskGuard = diskguard.New(diskguard.Config{
		Self:    n.cfg.NodeID,
		Voters:  n.voterIDs,
		Measure: n.measureSpace,
		State:   n.machine,
		Logger:  n.log,
	})
	n.tasks.Add(tasks.NodeOptional, "check free disk space", n.dir.Space.Run)
	n.tasks.Add(tasks.NodeOptional, "reclaim disk space", func(ctx context.Context) error {
		return n.dir.Reclaim(ctx, n.shrinkingHelpsPeer)
	})
	// It is critical only so that it has ended before the next term's begins.
	n.tasks.Add(tasks.LeaderCritical, "check the voters' disk space", n.diskGuard.Run)
}

func (n *Node) voterIDs() (ids []string) {
	configuration, _ := n.machine.Configuration()
	for _, server := range configuration.Servers {
		if server.Suffrage == raft.Voter {
			ids = append(ids, string(server.ID))
		}
	}
	return ids
}

// shrinkingHelpsPeer reports whether this node leads, and a smaller state file would relieve a voter
// or let a member receive the snapshot that it needs.
func (n *Node) shrinkingHelpsPeer(ctx context.Context, from, to int64) bool {
	if n.diskGuard.Crowded() {
		return true
	}
	first, err := n.dir.Log.FirstIndex()
	if err != nil || n.raft.State() != raft.Leader {
		return false
	}
	if first == 0 { // the log is empty
		first = n.raft.LastIndex()
	}
	return slices.ContainsFunc(n.members.Members(), func(m *pb.Member) bool {
		if !m.GetReachable() || m.GetAppliedIndex() >= first {
			return false
		}
		ctx, cancel := context.WithTimeout(ctx, datadir.SpaceInterval)
		defer cancel()
		space, err := n.measureSpace(ctx, m.GetNodeId())
		return err == nil && !space.CanReceive(from) && space.CanReceive(to)
	})
}

// measureSpace returns the disk space of any member.
func (n *Node) measureSpace(ctx context.Context, id string) (datadir.Space, error) {
	if id == n.cfg.NodeID {
		return n.dir.Space.Measure(ctx)
	}
	conn, err := n.transport.Conn(raft.ServerID(id))
	if err != nil {
		return datadir.Space{}, err
	}
	reply, err := peerpb.NewSpaceServiceClient(conn).MeasureSpace(ctx, &peerpb.MeasureSpaceRequest{})
	return datadir.Space{
		Free:   reply.GetFreeBytes(),
		Log:    reply.GetLogBytes(),
		State:  reply.GetStateBytes(),
		Margin: reply.GetMarginBytes(),
		Stuck:  reply.GetStuck(),
	}, err
}

// spaceServer tells the leader this node's disk space.
type spaceServer struct {
	peerpb.UnimplementedSpaceServiceServer
	monitor *datadir.SpaceMonitor
}

// MeasureSpace implements peerpb.SpaceServiceServer.
func (s spaceServer) MeasureSpace(
	ctx context.Context,
	_ *peerpb.MeasureSpaceRequest,
) (*peerpb.MeasureSpaceResponse, error) {
	space, err := s.monitor.Measure(ctx)
	if err != nil {
		return nil, err
	}
	return &peerpb.MeasureSpaceResponse{
		FreeBytes:   space.Free,
		LogBytes:    space.Log,
		StateBytes:  space.State,
		MarginBytes: space.Margin,
		Stuck:       space.Stuck,
	}, nil
}

// spaceProblems names this node's disk if it is low on space. The leader also says whether writes
// are refused.
func (n *Node) spaceProblems() (problems []problem.Problem) {
	if voter, refusing := n.diskGuard.Refusing(); refusing {
		advice := spaceAdvice(voter.Space)
		if voter.Silent {
			advice += "; that voter does not respond, so this is an estimate: if it is lost, remove it"
		}
		problems = append(problems, problem.New(problem.StoreFull, problem.Subject{Node: voter.ID},
			"writes that grow the store are refused: voter %s has %d MiB of disk space free, and must keep %d",
			voter.ID, voter.Available()>>20, voter.Reserve()>>20+1).
			Fix("%s", advice))
	} else if voter, refused := n.diskGuard.Refused(); refused {
		problems = append(problems, problem.New(
			problem.StoreFull,
			problem.Subject{Node: voter.ID},
			"writes that grow the store were refused just now: voter %s has %d MiB of disk space free, and must keep %d",
			voter.ID,
			voter.Available()>>20,
			voter.Reserve()>>20+1,
		).
			Fix("%s", spaceAdvice(voter.Space)))
	}

	space, found := n.dir.Space.Latest()
	if needed, isStuck := n.dir.NeededToCatchUp(); found && isStuck {
		return append(problems, problem.New(problem.DiskFull, problem.Subject{},
			"cannot catch up: %s has %d MiB free, and the leader's snapshot needs %d",
			n.cfg.DataDir, space.Free>>20, needed>>20+1).
			Fix("shrink the sessions to less than %d MiB (see 'hactl group list'), or %s", space.Free/2>>20, freeUp))
	}
	if !found || space.Level() == datadir.Ample {
		return problems
	}
	consequence := "the store cannot grow with less than %d"
	switch {
	case !slices.Contains(n.voterIDs(), n.cfg.NodeID):
		consequence = "this replica may fail to catch up with less than %d"
	case space.Level() == datadir.Exhausted:
		consequence = "this voter may stop voting, because it needs %d"
	}
	return append(problems, problem.New(problem.DiskLowSpace, problem.Subject{},
		"low disk space: %s has %d MiB free, and "+consequence,
		n.cfg.DataDir, space.Available()>>20, space.Reserve()>>20+1).
		Fix("%s", spaceAdvice(space)))
}

// spaceAdvice suggests deleting sessions only if that can be enough.
func spaceAdvice(space datadir.Space) string {
	excess, isEnough := space.Excess()
	if !isEnough {
		return freeUp
	}
	return fmt.Sprintf("delete %d MiB of sessions (see 'hactl group list'), or %s", excess>>20+1, freeUp)
}
