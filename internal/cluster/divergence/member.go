// SPDX-License-Identifier: Apache-2.0

package divergence

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/storage/datadir"
)

const (
	// lookInterval is how often a member looks whether it needs a comparison.
	lookInterval = time.Second
	// maxRequestInterval is what the time between two requests for one grows to.
	maxRequestInterval = time.Minute
)

// Config is what a Member works with.
type Config struct {
	NodeID string
	Dir    *datadir.Dir
	Mark   *Mark
	Raft   *raft.Raft
	Conn   Connect
	// Current reports whether this node's state was as new as the leader's a short while ago.
	Current func() bool
	// Reload asks the program to open this node again.
	Reload func()
	// Erased reports whether the sessions purged before a log index are gone from this node's files.
	Erased func(index uint64) bool
	Logger *slog.Logger
}

// Member is one node's part in comparisons and repairs. It serves DivergenceService.
type Member struct {
	peerpb.UnimplementedDivergenceServiceServer
	cfg Config

	// compared is set by a comparison, and cleared by a rejoin.
	compared atomic.Bool
	// requested wakes Lead.
	requested chan struct{}

	mu sync.Mutex
	// waiting are the members that have asked this leader for a comparison.
	waiting map[raft.ServerID]bool
	// lastRegular is when all members were last compared, or when this node started.
	lastRegular time.Time
	// tie describes this leader's last comparison if the states differed and none had a majority.
	tie string
}

// NewMember returns a Member, which works while Run and Lead run.
func NewMember(cfg Config) *Member {
	return &Member{
		cfg:         cfg,
		requested:   make(chan struct{}, 1),
		waiting:     map[raft.ServerID]bool{},
		lastRegular: time.Now(),
	}
}

// Run asks for a comparison after the start, after a time out of touch and after a snapshot was
// installed, until ctx ends.
func (m *Member) Run(ctx context.Context) error {
	backoff := retry.Backoff{First: 2 * lookInterval, Max: maxRequestInterval}
	var due time.Time
	installed := m.cfg.Dir.Snapshots.Covers()
	for retry.Sleep(ctx, clock.InAligned(lookInterval)) == nil {
		covers := m.cfg.Dir.Snapshots.Covers()
		switch {
		case !m.cfg.Current() || covers > installed:
			installed = covers
			m.compared.Store(false)
			backoff.Reset()
			due = time.Time{}
		case !m.compared.Load() && !time.Now().Before(due):
			due = time.Now().Add(backoff.Next())
			if err := m.askLeader(ctx); err != nil {
				m.cfg.Logger.Debug("cannot ask for a comparison of the states", "error", err)
			}
		}
	}
	return nil
}

func (m *Member) askLeader(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	req := &peerpb.RequestComparisonRequest{NodeId: m.cfg.NodeID}
	_, leader := m.cfg.Raft.LeaderWithID()
	if string(leader) == m.cfg.NodeID {
		_, err := m.RequestComparison(ctx, req)
		return err
	}
	conn, err := m.cfg.Conn(leader)
	if err == nil {
		_, err = peerpb.NewDivergenceServiceClient(conn).RequestComparison(ctx, req)
	}
	return err
}

// Compare takes part in the leader's comparison.
func (m *Member) Compare(stream peerpb.DivergenceService_CompareServer) error {
	begin, err := stream.Recv()
	if err != nil {
		return err
	}
	if err := m.cfg.Mark.Err(); err != nil {
		return err
	}
	checkpoint := m.cfg.Dir.State.ExpectCheckpoint(begin.GetAfterIndex())
	defer func() { _ = checkpoint.Close() }() // it was only read
	if err := stream.Send(&peerpb.CompareResponse{}); err != nil {
		return err
	}

	own, err := checkpoint.Digest(stream.Context())
	if err != nil {
		return err
	}
	if err := stream.Send(&peerpb.CompareResponse{Digest: toProto(own)}); err != nil {
		return err
	}

	end, err := stream.Recv()
	if err != nil {
		return err
	}
	m.conclude(own, end.GetMajority(), begin.GetRegular())
	return nil
}

func toProto(d fsm.Digest) *peerpb.StateDigest {
	return &peerpb.StateDigest{Index: d.Index, Sum: d.Sum[:]}
}

// conclude judges this node's digest. majority is nil if there is none.
func (m *Member) conclude(own fsm.Digest, majority *peerpb.StateDigest, regular bool) {
	if regular {
		m.mu.Lock()
		m.lastRegular = time.Now()
		m.mu.Unlock()
	}
	switch {
	case majority.GetIndex() != own.Index:
		// There is no majority, or a snapshot took this node past the agreed entry. Run asks again.
		m.compared.Store(false)
	case bytes.Equal(majority.GetSum(), own.Sum[:]):
		m.compared.Store(true)
	default:
		m.cfg.Mark.Set(fmt.Sprintf("at log entry %d, a majority of the voters has other data", own.Index))
	}
}
