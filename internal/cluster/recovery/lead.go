// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

const (
	// Leap is the least by which a recovery advances log indexes, and so epochs, and revisions. It
	// is below snapshot.Leap, so that a cluster rebuilt from an earlier backup still ends up ahead.
	Leap = snapshot.Leap / 10
	// leapPerMilli is added for the time since the newest entry, during which the lost members may
	// have run.
	leapPerMilli = 10

	pollInterval = 20 * time.Millisecond
)

// Lead makes this node's log the cluster's. Only the last step lets a leader be elected.
func (n *Node) Lead(ctx context.Context, req *pb.LeadRequest) (*pb.LeadResponse, error) {
	if !n.changing.TryLock() {
		return nil, errOvertaken
	}
	defer n.changing.Unlock()
	began := time.Now()
	generation := req.GetGeneration()
	end := n.position()
	if generation != n.Generation.Current() || !n.Generation.Pending() {
		return nil, errOvertaken
	}
	if err := feature.Require(n.featureLevel(), feature.Level2, "recovery"); err != nil {
		return nil, err
	}
	// From here on this node's history differs from that of the lost members, which must not
	// return.
	if err := n.Generation.advance(generation, generation); err != nil {
		return nil, err
	}
	if err := n.commit(ctx, generation); err != nil { // applies the rest of the log
		return nil, err
	}
	leap := uint64(Leap)
	if at := end.GetLastUnixMs(); at > 0 {
		leap += leapPerMilli * uint64(max(0, began.UnixMilli()-at))
	}
	cmd := &pb.Recover{Epoch: n.Raft.LastIndex(), RevisionLeap: leap}
	lease := n.Profile.Lease
	for _, g := range n.Dir.State.Groups() {
		cmd.Groups = append(cmd.Groups, g.GetName())
		cmd.Epoch = max(cmd.GetEpoch(), g.GetEpoch()) // an interrupted attempt may have raised it
		lease = max(lease, time.Duration(max(g.GetTtlMs(), g.GetPolicy().GetTtlMs()))*time.Millisecond)
	}
	cmd.Epoch += leap
	err := n.commit(ctx, generation, append(n.promotions(req.GetVoters()), &pb.Command{
		Op: &pb.Command_Recover{Recover: cmd},
	})...)
	if err != nil {
		return nil, err
	}
	if err := n.leapIndex(ctx, generation, cmd.GetEpoch()); err != nil {
		return nil, fmt.Errorf("advance the log index: %w", err)
	}
	// The lost members may have granted any group to any node until just before this call.
	if err := retry.Sleep(ctx, time.Until(began.Add(election.WaiterTTL(lease)+n.Profile.GrantSlack))); err != nil {
		return nil, fmt.Errorf("wait out the old leases: %w", err)
	}
	err = n.appendEntry(ctx, generation, &raft.Log{
		Term: generation,
		Type: raft.LogConfiguration,
		Data: soleVoter(end.GetNodeId(), req.GetSurvivors()),
	})
	if err != nil {
		return nil, err
	}
	n.Logger.Warn("recovered from quorum loss",
		"generation", generation,
		"members", req.GetSurvivors(),
		"last_index", end.GetLastIndex(),
		"epoch", cmd.GetEpoch())
	return &pb.LeadResponse{}, nil
}

// soleVoter is the encoded configuration in which one node can elect itself.
func soleVoter(self string, survivors []string) []byte {
	c := raft.Configuration{
		Servers: []raft.Server{{ID: raft.ServerID(self), Address: raft.ServerAddress(self), Suffrage: raft.Voter}},
	}
	for _, id := range survivors {
		if id != self {
			c.Servers = append(c.Servers, raft.Server{
				ID:       raft.ServerID(id),
				Address:  raft.ServerAddress(id),
				Suffrage: raft.Nonvoter,
			})
		}
	}
	return raft.EncodeConfiguration(c)
}

// promotions mark the future voters, which any leader then promotes when they have caught up.
func (n *Node) promotions(voters []string) (commands []*pb.Command) {
	for _, id := range voters {
		commands = append(commands, &pb.Command{Op: &pb.Command_SetMember{SetMember: &pb.SetMember{Member: &pb.Member{
			NodeId:              id,
			Address:             n.Peers.AddressOf(raft.ServerID(id)),
			Role:                pb.MemberRole_MEMBER_ROLE_REPLICA,
			PromoteWhenCaughtUp: true,
		}}}})
	}
	return commands
}

// commit appends an entry and waits until it is applied. Its term is below the generation, so the
// node stays pending.
func (n *Node) commit(ctx context.Context, generation uint64, commands ...*pb.Command) error {
	data, err := proto.Marshal(&pb.Entry{Commands: commands, WallUnixMs: time.Now().UnixMilli()})
	if err != nil {
		return fmt.Errorf("encode the recovery entry: %w", err)
	}
	entry := &raft.Log{Term: generation - 1, Type: raft.LogCommand, Data: data}
	if err := n.appendEntry(ctx, generation, entry); err != nil {
		return err
	}
	for {
		if applied, _ := n.Dir.State.Applied(); applied >= entry.Index {
			return nil
		}
		if err := retry.Sleep(ctx, pollInterval); err != nil {
			return fmt.Errorf("apply the log: %w", err)
		}
	}
}

// appendEntry appends an entry at the end of the log and declares it committed.
func (n *Node) appendEntry(ctx context.Context, generation uint64, entry *raft.Log) error {
	index, term := lastEntry(n.Raft)
	entry.Index = index + 1
	entry.AppendedAt = time.Now()
	return n.appendEntries(ctx, &raft.AppendEntriesRequest{
		Term:              generation,
		PrevLogEntry:      index,
		PrevLogTerm:       term,
		Entries:           []*raft.Log{entry},
		LeaderCommitIndex: entry.Index,
	})
}

// leapIndex installs the node's own state as a snapshot at a higher index. The gap also makes the
// other survivors replace their state and log with this one's.
func (n *Node) leapIndex(ctx context.Context, generation, index uint64) error {
	stream, err := n.Dir.StreamOf(n.Dir.State)
	if err != nil {
		return err
	}
	header := snapshot.NewHeader(stream, false, time.Now(), n.Peers.Introduce().GetVersion())
	header.Index = index
	configuration, at := n.Dir.State.Configuration()
	r, w := io.Pipe()
	var writing sync.WaitGroup
	defer writing.Wait()
	defer func() { _ = r.Close() }() // it never fails
	writing.Go(func() {
		_, err := snapshot.WriteArchive(w, header, stream.Body)
		w.CloseWithError(errors.Join(err, stream.Body.Close()))
	})
	answer, err := n.Deliver(context.WithoutCancel(ctx), &raft.InstallSnapshotRequest{
		ProtocolVersion:    raft.ProtocolVersionMax,
		SnapshotVersion:    raft.SnapshotVersionMax,
		Term:               generation,
		LastLogIndex:       index,
		LastLogTerm:        header.GetTerm(),
		Configuration:      raft.EncodeConfiguration(configuration),
		ConfigurationIndex: at,
		Size:               snapshot.ArchiveSize(header),
	}, r)
	if resp, ok := answer.(*raft.InstallSnapshotResponse); err == nil && (!ok || !resp.Success) {
		return fmt.Errorf("%w: Raft refused the snapshot: see the node's log", hastate.ErrPrecondition)
	}
	return err
}
