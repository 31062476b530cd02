// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/check"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
	"github.com/hastate/hastate/internal/testutil/chaos/rig"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// probeTimeout bounds one read of a node that may not serve.
const probeTimeout = 250 * time.Millisecond

// splits is what the stage keeps for the fault older-copy.
type splits struct {
	// loadOff fails the load's calls, so that it sees nothing of a history that is given up.
	loadOff atomic.Bool
	// forgottenTerms are those in which voters have forgotten their votes.
	forgottenTerms []string
	// violations wait for the run to take them.
	violations []record.Violation
}

// dialOptions make a connection obey loadOff.
func (s *splits) dialOptions() []grpc.DialOption {
	errOff := status.Error(codes.Unavailable, "the load is cut off")
	unary := func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if s.loadOff.Load() {
			return errOff
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	stream := func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
		open grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if s.loadOff.Load() {
			return nil, errOff
		}
		return open(ctx, desc, cc, method, opts...)
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(stream)}
}

func divergenceFaults() []fault {
	return []fault{{
		kind:   "older-copy",
		family: "disk",
		weight: 1,
		alone:  true,
		dark:   true,
		must:   true,
		inject: olderCopy,
		what: "nodes start from older copies of their directories while their peers are down: " +
			"the node that has more must stop serving, and is repaired",
	}}
}

// olderCopy gives the cluster two histories. A quorum takes a write. All of it but one lone node is
// then put back, and takes another write with the rest. The lone node returns last.
func olderCopy(ctx context.Context, s *stage, d *draw) (broken, error) {
	hosts := d.shuffled(s)
	quorum := hosts[:len(hosts)/2+1]
	lone, reverted, majority := hosts[0], quorum[1:], hosts[1:]
	b := broken{
		what: fmt.Sprintf("%s put back from an older copy, behind the back of %s", names(reverted), lone.NodeID()),
	}
	suffix := strconv.FormatUint(d.Uint64(), 36)
	lost, kept := "lost-"+suffix, "kept-"+suffix

	before, err := s.metric(ctx, lone, "hastate_raft_term")
	if err != nil {
		return b, err
	}
	s.splits.loadOff.Store(true)
	defer s.splits.loadOff.Store(false)
	if err := s.kill(true, true, hosts...); err != nil {
		return b, err
	}
	copies, err := os.MkdirTemp(s.dir, "older-")
	if err != nil {
		return b, err
	}
	defer func() { _ = os.RemoveAll(copies) }() // what is left goes with the directory of the run
	for _, h := range reverted {
		if err := copyData(filepath.Join(copies, h.NodeID()), h.DataDir()); err != nil {
			return b, err
		}
	}

	// The first history. No model server runs, so it grants no lease. Each start adds a term: the
	// lone node ends up at the others' term, or above it.
	var after float64
	for range 1 + d.IntN(3) {
		if err := s.writeAt(ctx, quorum, lost); err != nil {
			return b, err
		}
		after, err = s.metric(ctx, lone, "hastate_raft_term")
		if err := errors.Join(err, s.waitApplied(ctx, lone), s.kill(true, false, quorum...)); err != nil {
			return b, err
		}
	}
	for term := int(before) + 1; term <= int(after); term++ {
		s.splits.forgottenTerms = append(s.splits.forgottenTerms, strconv.Itoa(term))
	}

	// The second history.
	for _, h := range reverted {
		if err := copyData(h.DataDir(), filepath.Join(copies, h.NodeID())); err != nil {
			return b, err
		}
	}
	if err := errors.Join(s.writeAt(ctx, majority, kept), s.startNode(lone)); err != nil {
		return b, err
	}
	if err := s.watchSplit(ctx, lone, lost, kept); err != nil {
		return b, err
	}
	return b, s.repair(ctx, lone)
}

// copyData replaces the content of a directory, which may be a mount point, with that of another.
func copyData(to, from string) error {
	old, _ := filepath.Glob(filepath.Join(to, "*")) // the pattern is valid
	for _, path := range old {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		return fmt.Errorf("copy a data directory: %w", err)
	}
	return syncFileSystem(to)
}

// until repeats try until it succeeds, for at most wholeTimeout.
func until(ctx context.Context, try func() error) (err error) {
	retry.PollFor(ctx, wholeTimeout, lookEvery, func() bool {
		err = try()
		return err == nil
	})
	return err
}

// writeAt starts the nodes of hosts, and returns when all of them have applied a write of a session.
func (s *stage) writeAt(ctx context.Context, hosts []*rig.Host, id string) error {
	for _, h := range hosts {
		if err := s.startNode(h); err != nil {
			return err
		}
	}
	put := func(ctx context.Context, cc grpc.ClientConnInterface) error {
		session := &pb.Session{Group: s.groups[0], Id: id, Value: []byte("written")}
		_, err := pb.NewSessionServiceClient(cc).Put(ctx, &pb.PutRequest{Session: session})
		return err
	}
	err := until(ctx, func() error { return s.call(ctx, client.Repeatable, askTimeout, put) })
	for _, h := range hosts {
		if err == nil {
			err = until(ctx, func() error {
				_, err := s.probe(ctx, h, id)
				return err
			})
		}
	}
	return err
}

// waitApplied waits until a node's state file has what the node has applied now.
func (s *stage) waitApplied(ctx context.Context, h *rig.Host) error {
	st, err := s.status(ctx, h, false)
	if err != nil {
		return err
	}
	return until(ctx, func() error {
		flushed, err := s.metric(ctx, h, "hastate_flushed_index")
		if err == nil && uint64(flushed) < st.GetAppliedIndex() {
			err = fmt.Errorf("%s has not flushed entry %d", h.NodeID(), st.GetAppliedIndex())
		}
		return err
	})
}

// probe reads a session at one node, linearizably.
func (s *stage) probe(ctx context.Context, h *rig.Host, id string) (check.Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := s.conn(h.GRPC())
	if err != nil {
		return check.Answer{}, err
	}
	resp, err := pb.NewSessionServiceClient(conn).Get(ctx, &pb.GetRequest{Group: s.groups[0], Id: id})
	if status.Code(err) == codes.NotFound {
		err = nil
	}
	return check.Answer{Node: h.NodeID(), Session: id, Value: string(resp.GetSession().GetValue())}, err
}

// watchSplit compares what the nodes serve until the lone one says that it has diverged.
func (s *stage) watchSplit(ctx context.Context, lone *rig.Host, sessions ...string) error {
	var answers []check.Answer
	err := until(ctx, func() error {
		for _, h := range s.members {
			for _, id := range sessions {
				if answer, err := s.probe(ctx, h, id); err == nil && !slices.Contains(answers, answer) {
					answers = append(answers, answer)
				}
			}
		}
		diverged, err := s.metric(ctx, lone, "hastate_state_diverged")
		if err == nil && diverged == 0 {
			err = fmt.Errorf("%s does not find that it has diverged", lone.NodeID())
		}
		return err
	})
	s.splits.violations = append(s.splits.violations, check.SameState(answers)...)
	return err
}

// repair does what "hactl member repair" does, and waits until the node has reloaded.
func (s *stage) repair(ctx context.Context, h *rig.Host) error {
	ask := func(ctx context.Context, cc grpc.ClientConnInterface) error {
		// Without Discard, a second repair of the same node in a run would be refused.
		request := &pb.RepairMemberRequest{NodeId: h.NodeID(), Discard: true}
		_, err := pb.NewRepairServiceClient(cc).RepairMember(ctx, request)
		return err
	}
	if err := s.order(ctx, memberTimeout, ask); err != nil {
		return err
	}
	return until(ctx, func() error {
		_, err := s.probe(ctx, h, "any")
		return err
	})
}
