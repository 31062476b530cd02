// SPDX-License-Identifier: Apache-2.0

package divergence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
)

const (
	// regularInterval is the least time between two comparisons of all members.
	regularInterval = 10 * time.Minute
	// regularRest and requestedRest are how many times as long as a digest takes the leader waits
	// before the next comparison, so that a large state takes no larger share of the CPU.
	regularRest   = 100
	requestedRest = 10
	// patience is how long the others may take after the leader has its own digest, or
	// requestedRest times as long as that took.
	patience = 30 * time.Second
	// roundTimeout bounds a comparison.
	roundTimeout = time.Hour
)

// RequestComparison notes that a member wants a comparison.
func (m *Member) RequestComparison(
	_ context.Context,
	req *peerpb.RequestComparisonRequest,
) (*peerpb.RequestComparisonResponse, error) {
	id := raft.ServerID(req.GetNodeId())
	configuration, _ := m.cfg.Dir.State.Configuration()
	if slices.ContainsFunc(configuration.Servers, func(s raft.Server) bool { return s.ID == id }) {
		m.mu.Lock()
		m.waiting[id] = true
		m.mu.Unlock()
		retry.Wake(m.requested)
	}
	return &peerpb.RequestComparisonResponse{}, nil
}

// Lead runs the comparisons of one term, until ctx ends.
func (m *Member) Lead(ctx context.Context) error {
	defer m.setTie("")
	var took time.Duration
	// The pause lets requests gather, and keeps a comparison away from a failover.
	for retry.Sleep(ctx, max(lookInterval, requestedRest*took)) == nil {
		if retry.SleepOrWake(ctx, max(0, m.untilRegular(took)), m.requested) != nil {
			break
		}
		r := m.newRound(m.untilRegular(took) <= 0)
		if err := r.run(ctx); err != nil && ctx.Err() == nil {
			m.cfg.Logger.Debug("the states were not compared", "error", err)
		}
		took = r.took
	}
	return nil
}

// untilRegular is how long it is until all members are compared.
func (m *Member) untilRegular(took time.Duration) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Until(m.lastRegular.Add(max(regularInterval, regularRest*took)))
}

func (m *Member) setTie(tie string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tie = tie
}

// Problems has one while this node leads and the states differ without a majority.
func (m *Member) Problems() []problem.Problem {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.tie == "" {
		return nil
	}
	return []problem.Problem{
		problem.New(problem.StateDisputed, problem.Subject{}, "%s", m.tie).
			Fix("start or upgrade the other voters, or use 'hactl member demote' on those whose data you give up"),
	}
}

// round is one comparison: of the voters, and of the replicas that are due.
type round struct {
	*Member
	regular bool
	servers []raft.Server
	// quorum is how many voters are a majority.
	quorum int
	// took is how long this node's digest took.
	took time.Duration
}

func (m *Member) newRound(regular bool) *round {
	configuration, _ := m.cfg.Dir.State.Configuration()
	m.mu.Lock()
	defer m.mu.Unlock()
	r := &round{Member: m, regular: regular}
	for _, s := range configuration.Servers {
		if regular || s.Suffrage == raft.Voter || m.waiting[s.ID] {
			r.servers = append(r.servers, s)
		}
	}
	r.quorum = countVoters(r.servers)/2 + 1
	clear(m.waiting)
	if regular {
		m.lastRegular = time.Now()
	}
	return r
}

func countVoters(servers []raft.Server) (voters int) {
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	return voters
}

// peer is another member that is ready for a round.
type peer struct {
	raft.Server
	stream peerpb.DivergenceService_CompareClient
}

// ballot is a member's digest, which is nil if it gave none.
type ballot struct {
	raft.Server
	digest *peerpb.StateDigest
}

func (r *round) run(ctx context.Context) error {
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()

	// Get everyone ready. Nobody reads its state unless a majority could agree.
	after := r.cfg.Raft.LastIndex()
	peers := r.invite(ctx, after)
	self := raft.Server{ID: raft.ServerID(r.cfg.NodeID), Suffrage: raft.Voter}
	ready := []raft.Server{self}
	for _, p := range peers {
		ready = append(ready, p.Server)
	}
	if len(peers) == 0 || countVoters(ready) < r.quorum {
		return errors.New("too few members take part")
	}
	checkpoint := r.cfg.Dir.State.ExpectCheckpoint(after)
	defer func() { _ = checkpoint.Close() }() // it was only read
	if err := r.cfg.Raft.Apply(nil, askTimeout).Error(); err != nil {
		return err
	}

	// Collect the digests. Each peer hears the outcome as soon as there is one.
	ballots := make(chan ballot, len(ready))
	decided := make(chan struct{})
	var majority *peerpb.StateDigest
	for _, p := range peers {
		calls.Go(func() {
			resp, err := p.stream.Recv()
			ballots <- ballot{p.Server, resp.GetDigest()}
			if err != nil {
				return
			}
			select {
			case <-decided:
				if p.stream.Send(&peerpb.CompareRequest{Majority: majority}) == nil {
					_, _ = p.stream.Recv() // the end of the stream: the peer has the outcome
				}
			case <-ctx.Done():
			}
		})
	}
	begun := time.Now()
	own, err := checkpoint.Digest(ctx)
	if err != nil {
		return err
	}
	r.took = time.Since(begun)
	ballots <- ballot{self, toProto(own)}
	defer time.AfterFunc(max(patience, requestedRest*r.took), cancel).Stop()

	majority = r.count(ballots, len(ready), own.Index)
	close(decided)
	r.conclude(own, majority, r.regular)
	calls.Wait()
	return nil
}

// invite returns the other members that are ready to take a digest. Those of a release without
// comparisons refuse.
func (r *round) invite(ctx context.Context, after uint64) (peers []peer) {
	var calls sync.WaitGroup
	var mu sync.Mutex
	for _, s := range r.servers {
		if string(s.ID) == r.cfg.NodeID {
			continue
		}
		calls.Go(func() {
			stream, err := r.open(ctx, s.ID, after)
			if err != nil {
				r.cfg.Logger.Debug("a member takes no part in the comparison of the states", "peer", s.ID, "error", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			peers = append(peers, peer{s, stream})
		})
	}
	calls.Wait()
	return peers
}

// open begins a member's stream, which ends with ctx.
func (r *round) open(
	ctx context.Context,
	id raft.ServerID,
	after uint64,
) (peerpb.DivergenceService_CompareClient, error) {
	conn, err := r.cfg.Conn(id)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer time.AfterFunc(askTimeout, cancel).Stop()
	stream, err := peerpb.NewDivergenceServiceClient(conn).Compare(ctx)
	if err != nil {
		return nil, err
	}
	err = stream.Send(&peerpb.CompareRequest{AfterIndex: after, Regular: r.regular})
	if err == nil || errors.Is(err, io.EOF) { // Recv has the cause
		_, err = stream.Recv()
	}
	return stream, err
}

// count returns the digest that a majority of the voters has at an index, or nil. It reads no more
// of the expected ballots than it needs.
func (r *round) count(ballots <-chan ballot, expected int, index uint64) *peerpb.StateDigest {
	votersBySum := map[string][]string{}
	for range expected {
		b := <-ballots
		if b.Suffrage != raft.Voter || b.digest.GetIndex() != index {
			continue
		}
		sum := string(b.digest.GetSum())
		votersBySum[sum] = append(votersBySum[sum], string(b.ID))
		if len(votersBySum[sum]) >= r.quorum {
			r.setTie("")
			return b.digest
		}
	}

	if len(votersBySum) > 1 {
		var sides []string
		for voters := range maps.Values(votersBySum) {
			sides = append(sides, strings.Join(slices.Sorted(slices.Values(voters)), ", "))
		}
		slices.Sort(sides)
		r.setTie("the voters' states differ, and none has a majority: " + strings.Join(sides, " against "))
		r.cfg.Logger.Error(fmt.Sprintf("the voters' states differ at log entry %d, and none has a majority", index),
			"sides", sides)
	}
	return nil
}
