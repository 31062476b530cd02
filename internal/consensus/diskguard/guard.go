// SPDX-License-Identifier: Apache-2.0

// Package diskguard keeps writes from filling the voters' disks.
//
// The leader measures those disks, and refuses what would take their reserve before it enters the
// log. Each measurement allows a budget of writes, after which they wait for the next one, so that
// no write rate can outrun it. Leases never wait and are never refused.
//
// The voter with the least room decides, because a voter that data has filled is a lost vote.
// One that is down counts by its last measurement, so that it can return. Replicas do not count.
// Neither does a minority of voters that cannot catch up, or whose disks another program has filled:
// the cluster outlives them like any failed host.
package diskguard

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// measureTimeout bounds one round of measurements.
	measureTimeout = 500 * time.Millisecond
	// rememberFor is how long a refusal is reported while the disk stays low on space.
	rememberFor = 30 * time.Second
	// minPause is the least time between two rounds.
	minPause = 50 * time.Millisecond
	// minBudget lets deletes through on the fullest disk.
	minBudget = 256 << 10
)

// Config is what a Guard works on.
type Config struct {
	// Self is the ID of this node.
	Self string
	// Voters returns the IDs of all voters, including this node.
	Voters func() []string
	// Measure asks a voter for its disk space. It fails for a version that does not report it.
	Measure func(ctx context.Context, voter string) (datadir.Space, error)
	State   State
	Logger  *slog.Logger
}

// Guard decides which commands the disks have room for. It admits all of them unless Run runs.
type Guard struct {
	cfg Config
	// due asks Run for a round.
	due chan struct{}
	// spent is the cost of all commands that were admitted.
	spent   atomic.Int64
	verdict atomic.Pointer[verdict]
	// refused is when a command was last refused, or nil.
	refused atomic.Pointer[time.Time]
}

// Voter is the disk space of one voter.
type Voter struct {
	ID string
	datadir.Space
	// Silent means that the voter did not respond in the last round. Space is then an estimate.
	Silent bool
}

// hasFailed reports whether the vote is lost even if the store stops growing.
func (v Voter) hasFailed() bool { return v.Stuck || v.Level() == datadir.Exhausted }

// verdict is the result of one round.
type verdict struct {
	// voters are the measured voters that count.
	voters []Voter
	// tightest is the one with the least room, and level is its level.
	tightest Voter
	level    datadir.Level
	// crowded means that a voter would be low on space with this node's state file.
	crowded bool
	// renewAt is the value of Guard.spent at which the next round starts.
	renewAt int64
	// waitAt is the value from which commands wait for that round.
	waitAt int64
}

// New returns a Guard.
func New(cfg Config) *Guard { return &Guard{cfg: cfg, due: make(chan struct{}, 1)} }

// Run measures the voters' disks until ctx ends. The leader runs it.
func (g *Guard) Run(ctx context.Context) error {
	defer g.verdict.Store(nil)
	g.verdict.Store(&verdict{renewAt: math.MaxInt64, waitAt: g.spent.Load() + hastate.MaxEntryBytes})
	known := map[string]Voter{}
	for {
		spent := g.spent.Load() // the measurements may miss whatever is admitted from now on
		voters := g.cfg.Voters()
		g.measure(ctx, voters, known)
		g.publish(decide(known, g.cfg.Self, len(voters), spent))

		if retry.Sleep(ctx, minPause) != nil {
			return nil
		}
		if g.spent.Load() < g.verdict.Load().renewAt {
			if retry.SleepOrWake(ctx, clock.InAligned(datadir.SpaceInterval), g.due) != nil {
				return nil
			}
		}
	}
}

// measure updates known from the voters that respond, and removes former voters.
func (g *Guard) measure(ctx context.Context, voters []string, known map[string]Voter) {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	maps.DeleteFunc(known, func(id string, _ Voter) bool { return !slices.Contains(voters, id) })
	for id, voter := range known {
		voter.Silent = true
		known[id] = voter
	}

	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, id := range voters {
		calls.Go(func() {
			if space, err := g.cfg.Measure(ctx, id); err == nil {
				mu.Lock()
				defer mu.Unlock()
				known[id] = Voter{ID: id, Space: space}
			}
		})
	}
	calls.Wait()
}

// decide finds the voter that limits the store. voters is their number, measured or not.
func decide(known map[string]Voter, self string, voters int, spent int64) *verdict {
	all := slices.Collect(maps.Values(known))
	crowded := false
	for i, voter := range all {
		own, isMeasured := known[self]
		if !isMeasured || voter.Level() == datadir.Exhausted {
			continue
		}
		caughtUp := voter.WithState(own.State)
		crowded = crowded || caughtUp.Level() != datadir.Ample
		if voter.Silent {
			all[i].Space = caughtUp
		}
	}
	slices.SortFunc(all, byRoom)

	working := slices.DeleteFunc(slices.Clone(all), Voter.hasFailed)
	failed := len(all) - len(working)
	if voters-failed > voters/2 {
		all = working
	}
	if len(all) == 0 {
		return &verdict{renewAt: math.MaxInt64, waitAt: math.MaxInt64}
	}

	budget := all[0].Budget()
	for _, voter := range all {
		budget = min(budget, voter.Budget())
	}
	budget = max(budget, minBudget)
	return &verdict{
		voters:   all,
		tightest: all[0],
		level:    all[0].Level(),
		crowded:  crowded,
		renewAt:  spent + budget/2,
		waitAt:   spent + budget,
	}
}

// byRoom sorts the voter with the least room first.
func byRoom(a, b Voter) int {
	return cmp.Or(cmp.Compare(b.Level(), a.Level()), cmp.Compare(a.MaxState(), b.MaxState()), cmp.Compare(a.ID, b.ID))
}

func (g *Guard) publish(next *verdict) {
	refused := g.verdict.Swap(next).level >= datadir.Short
	refuses := next.level >= datadir.Short
	switch {
	case refuses && !refused:
		g.cfg.Logger.Warn(
			"a voter is short of disk space: refusing writes that grow the store",
			"voter",
			next.tightest.ID,
			"free_bytes",
			next.tightest.Available(),
			"reserve_bytes",
			next.tightest.Reserve(),
		)
	case refused && !refuses:
		g.cfg.Logger.Info("the voters have disk space again: accepting all writes")
	}
}

// Waiting reports whether commands other than leases have to wait for the next measurement.
func (g *Guard) Waiting() bool {
	verdict := g.verdict.Load()
	return verdict != nil && g.spent.Load() >= verdict.waitAt
}

// Admit returns a *hastate.LimitError if the disks have no room for a command. Otherwise it takes
// the command's cost from the budget. It does not block.
func (g *Guard) Admit(cmd *pb.Command, cost int) error {
	verdict := g.verdict.Load()
	if verdict == nil {
		return nil
	}
	if verdict.level >= datadir.Short && !allowedAt(verdict.level, cmd, g.cfg.State) {
		now := time.Now()
		g.refused.Store(&now)
		voter := verdict.tightest
		return &hastate.LimitError{
			Limit:   hastate.LimitStoreBytes,
			Maximum: uint64(min(voter.MaxState(), voter.State)), //nolint:gosec // not negative
			Actual:  uint64(voter.State) + uint64(cost),         //nolint:gosec // not negative
		}
	}
	if g.spent.Add(int64(cost)) >= verdict.renewAt {
		retry.Wake(g.due)
	}
	return nil
}

// Refusing returns the voter because of which writes are refused, if they are.
func (g *Guard) Refusing() (Voter, bool) {
	verdict := g.verdict.Load()
	if verdict == nil || verdict.level < datadir.Short {
		return Voter{}, false
	}
	return verdict.tightest, true
}

// Refused returns the voter with the least room, if it is still low on space and a write was refused
// just now. At its limit, a store alternates between refusing writes and reclaiming a little space.
func (g *Guard) Refused() (Voter, bool) {
	verdict := g.verdict.Load()
	refused := g.refused.Load()
	if verdict == nil || verdict.level == datadir.Ample || refused == nil || time.Since(*refused) > rememberFor {
		return Voter{}, false
	}
	return verdict.tightest, true
}

// Crowded reports whether this node leads, and a voter would be low on space with its state file.
func (g *Guard) Crowded() bool {
	verdict := g.verdict.Load()
	return verdict != nil && verdict.crowded
}

// CheckRestore fails if a voter has no room to receive a state of that size.
func (g *Guard) CheckRestore(size int64) error {
	verdict := g.verdict.Load()
	if verdict == nil {
		return nil
	}
	for _, voter := range verdict.voters {
		if need := 2*size + voter.Margin; voter.Available() < need {
			return fmt.Errorf("%w: voter %s has %d MiB of disk space free, and the restore needs %d: "+
				"free up disk space, nothing was changed",
				hastate.ErrPrecondition, voter.ID, voter.Available()>>20, need>>20+1)
		}
	}
	return nil
}
