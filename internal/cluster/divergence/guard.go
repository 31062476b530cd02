// SPDX-License-Identifier: Apache-2.0

package divergence

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/storage/datadir"
)

const (
	// askTimeout bounds a question to another member.
	askTimeout = 2 * time.Second
	// settleInterval is how often a disputed leader is asked whether it has a quorum.
	settleInterval = 250 * time.Millisecond
	// matchPoll is how often a read looks whether the new leader's first append has arrived.
	matchPoll = 2 * time.Millisecond
)

// Connect returns the connection to a member.
type Connect func(raft.ServerID) (*grpc.ClientConn, error)

// dispute is a leader whose log contradicts this node's.
type dispute struct {
	term     uint64
	evidence string
	// hasQuorum is set once the leader has shown that a majority of the voters follows it.
	hasQuorum bool
}

// Guard implements transport.Guard. Raft must be set before any method is called.
type Guard struct {
	Dir  *datadir.Dir
	Mark *Mark
	Raft *raft.Raft
	Conn Connect
	// Recovering reports that this node waits for a recovery, which replaces its state on purpose.
	Recovering func() bool
	Logger     *slog.Logger

	// matched is the newest term whose leader's log is known to match this node's.
	matched atomic.Uint64
	// Disputed must have room for one value. It wakes Run.
	Disputed chan struct{}

	mu       sync.Mutex
	disputes map[raft.ServerID]*dispute
}

// CheckAppend implements transport.Guard.
func (g *Guard) CheckAppend(from raft.ServerID, r *raft.AppendEntriesRequest, prevChecksum uint64) error {
	var evidence string
	if r.PrevLogEntry > 0 {
		evidence = g.contradiction(r.PrevLogEntry, r.PrevLogTerm, func() uint64 { return prevChecksum })
	}
	for _, entry := range r.Entries {
		if evidence == "" {
			evidence = g.contradiction(entry.Index, entry.Term, func() uint64 { return checksum(entry) })
		}
	}
	return g.judge(from, r.Term, evidence)
}

// CheckSnapshot implements transport.Guard.
func (g *Guard) CheckSnapshot(from raft.ServerID, r *raft.InstallSnapshotRequest) error {
	return g.judge(from, r.Term, g.contradiction(r.LastLogIndex, r.LastLogTerm, func() uint64 { return 0 }))
}

// judge refuses a request that has evidence against it, and all that its sender sends in that term.
func (g *Guard) judge(from raft.ServerID, term uint64, evidence string) error {
	// Raft ignores a deposed leader, whose log may well be outdated.
	if term < g.Raft.CurrentTerm() || evidence != "" && g.Recovering() {
		return nil
	}
	d, disputed := g.note(from, term, evidence)
	if !disputed {
		return nil
	}
	if d.hasQuorum {
		g.Mark.Set(d.evidence)
	}
	return fmt.Errorf("the logs have diverged: %s", d.evidence)
}

// note returns the dispute with the leader of a term, which evidence begins.
func (g *Guard) note(from raft.ServerID, term uint64, evidence string) (d dispute, disputed bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if known := g.disputes[from]; known != nil && known.term == term {
		return *known, true
	}
	if evidence == "" {
		return dispute{}, false
	}
	if g.disputes == nil {
		g.disputes = map[raft.ServerID]*dispute{}
	}
	begun := &dispute{term: term, evidence: fmt.Sprintf("leader %s %s", from, evidence)}
	g.disputes[from] = begun
	g.Logger.Warn("refusing a leader whose log contradicts this node's", "evidence", begun.evidence)
	retry.Wake(g.Disputed)
	return *begun, true
}

// open returns the disputes that no later term has decided.
func (g *Guard) open() map[raft.ServerID]*dispute {
	_, term := g.Dir.State.Applied()
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.disputes, func(_ raft.ServerID, d *dispute) bool { return d.term < term })
	return maps.Clone(g.disputes)
}

// CheckCandidate implements transport.Guard. A diverged node may have the newest log, and would
// otherwise win every election.
func (g *Guard) CheckCandidate(from raft.ServerID) error {
	if d := g.open()[from]; d != nil {
		return fmt.Errorf("the logs have diverged: %s", d.evidence)
	}
	return nil
}

// Accepted implements transport.Guard. An append that ends before the state does shows nothing.
func (g *Guard) Accepted(r *raft.AppendEntriesRequest) {
	applied, _ := g.Dir.State.Applied()
	if end := r.PrevLogEntry + uint64(len(r.Entries)); end == 0 || end < applied {
		return
	}
	for known := g.matched.Load(); known < r.Term && !g.matched.CompareAndSwap(known, r.Term); {
		known = g.matched.Load()
	}
}

// WaitApplied is that of the state, for linearizable reads. An index of the leader's means nothing
// here until the two logs are known to match.
func (g *Guard) WaitApplied(ctx context.Context, index uint64) error {
	term := g.Raft.CurrentTerm()
	for g.matched.Load() < term && g.Raft.State() != raft.Leader && g.Mark.Err() == nil {
		if retry.Sleep(ctx, matchPoll) != nil {
			return fmt.Errorf("wait for the leader's log: %w", context.Cause(ctx))
		}
	}
	if err := g.Mark.Err(); err != nil {
		return err
	}
	return g.Dir.State.WaitApplied(ctx, index)
}

// Run asks the disputed leaders whether they have a quorum, until ctx ends. The next request of one
// that has marks this node, which shows that the answer was about the disputed term.
func (g *Guard) Run(ctx context.Context) error {
	for {
		pause := time.Hour
		for id, d := range g.open() {
			if g.Mark.Err() != nil {
				break
			}
			pause = settleInterval
			if g.hasQuorum(ctx, id) {
				g.mu.Lock()
				d.hasQuorum = true
				g.mu.Unlock()
			}
		}
		if retry.SleepOrWake(ctx, pause, g.Disputed) != nil {
			return nil
		}
	}
}

// hasQuorum asks for a read index, which only a leader gives that has committed in its term.
func (g *Guard) hasQuorum(ctx context.Context, id raft.ServerID) bool {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	conn, err := g.Conn(id)
	if err == nil {
		_, err = peerpb.NewPeerServiceClient(conn).ReadIndex(ctx, &peerpb.ReadIndexRequest{})
	}
	return err == nil
}

// Problems names the disputes that keep the cluster from having a leader.
func (g *Guard) Problems() (problems []problem.Problem) {
	if _, leader := g.Raft.LeaderWithID(); leader != "" || g.Mark.Err() != nil {
		return nil
	}
	disputes := g.open()
	for _, id := range slices.Sorted(maps.Keys(disputes)) {
		problems = append(problems, problem.New(problem.StateDisputed, problem.Subject{Item: string(id)},
			"its log has diverged from that of %s, and neither has a quorum (%s)", id, disputes[id].evidence).
			Fix("start the other voters; if they are lost, stop the node whose data you give up, "+
				"and run 'hactl recover'"))
	}
	return problems
}
