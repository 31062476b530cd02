// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
)

const (
	// watchers is how many members a gate polls at once, so that the loss of one delays no news.
	watchers = 3
	// pollTimeout is for one call of GetRoutes.
	pollTimeout = longPoll + 2*time.Second
	// redial is the pause before a watcher tries another member. It grows to maxRedial while none
	// responds.
	redial, maxRedial = 250 * time.Millisecond, 2 * time.Second
	// firstLeaderless is for how many polls a watcher stays with a member without a quorum, if
	// there are others. That doubles with each further member, up to maxLeaderless.
	firstLeaderless, maxLeaderless = 3, 24
)

// errRefused is wrapped by the errors of members that will respond in the same way again.
var errRefused = errors.New("refused")

// member is an address that the gate may poll.
type member struct {
	address string
	// seed is set if it is from the bundle, and is therefore kept while the bundle has it.
	seed    bool
	watched bool
	tried   time.Time
	// err is why the last watch ended, until another succeeds.
	err error
	// table and client are set while it responds. changed is when the table arrived.
	table   *proxy.AppTable
	client  peerpb.AppGateServiceClient
	changed time.Time
}

func (m *member) host() string {
	host, _, _ := net.SplitHostPort(m.address)
	return host
}

// follower keeps a gate's table current.
type follower struct {
	cfg  Config
	gate *proxy.AppGate
	// giveUp ends a gate that cannot start.
	giveUp context.CancelCauseFunc

	// mu guards the fields below, and those of the members.
	mu      sync.Mutex
	members []*member
	// source is the table whose settings are in use.
	source *proxy.AppTable
	// appeared has the value of updates at which each of the cluster's groups was first seen.
	appeared map[string]int
	updates  int
	// outdated is set while the bundle names none of the members.
	outdated bool
}

// learn replaces the members that are not from the bundle. It needs mu.
func (f *follower) learn(addresses []string, seed bool) {
	unknown := make(map[string]bool, len(addresses))
	for _, address := range addresses {
		unknown[address] = true
	}
	f.members = slices.DeleteFunc(f.members, func(m *member) bool {
		listed := unknown[m.address]
		delete(unknown, m.address)
		return !m.seed && !m.watched && !listed
	})
	for address := range unknown {
		//nolint:gosec // it spreads the gates
		f.members = slices.Insert(f.members, rand.IntN(len(f.members)+1), &member{address: address, seed: seed})
	}
}

// take returns the member that was tried longest ago, preferably on a host that no watcher has, or
// nil.
func (f *follower) take() *member {
	f.mu.Lock()
	defer f.mu.Unlock()
	free := slices.DeleteFunc(slices.Clone(f.members), func(m *member) bool { return m.watched })
	if len(free) == 0 {
		return nil
	}
	watchedHosts := map[string]bool{}
	for _, m := range f.members {
		if m.watched {
			watchedHosts[m.host()] = true
		}
	}
	shared := func(m *member) bool { return watchedHosts[m.host()] }
	m := slices.MinFunc(free, func(a, b *member) int {
		return cmp.Or(compareBool(shared(a), shared(b)), a.tried.Compare(b.tried))
	})
	m.watched = true
	m.tried = time.Now()
	return m
}

func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// run is one watcher.
func (f *follower) run(ctx context.Context) {
	w := &watcher{backoff: retry.Backoff{First: redial, Max: maxRedial, Jitter: true}, patience: firstLeaderless}
	for {
		pause := redial
		if m := f.take(); m != nil {
			if err := f.watch(ctx, m, w); ctx.Err() == nil {
				f.release(m, err)
			}
			pause = w.backoff.Next()
		}
		if retry.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// watcher is what one watcher keeps from member to member.
type watcher struct {
	backoff retry.Backoff
	// patience is for how many polls it stays without a quorum.
	patience int
}

func (f *follower) dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient(
		"passthrough:///"+address,
		grpc.WithTransportCredentials(f.cfg.Credentials),
		grpc.WithNoProxy(),
		sockets.GRPCDialer(),
	)
}

// watch polls a member until that fails, or another may know more. It also ends when the certificate
// has been renewed, because a table's passes expire with the connection's certificate.
func (f *follower) watch(ctx context.Context, m *member, w *watcher) error {
	presented := f.certificate()
	conn, err := f.dial(m.address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	client := peerpb.NewAppGateServiceClient(conn)
	version := ""
	leaderless := 0
	for leaderless < w.patience {
		if !f.certificate().Equal(presented) {
			return nil
		}
		poll, cancel := context.WithTimeout(ctx, pollTimeout)
		res, err := client.GetRoutes(poll, &peerpb.GetRoutesRequest{KnownVersion: version})
		cancel()
		if err == nil && res.GetVersion() != version {
			version = res.GetVersion()
			err = f.update(m, client, res)
		}
		if err != nil {
			return explain(err)
		}
		f.mu.Lock()
		leaderless++
		if m.table.Quorum || len(f.members) <= watchers {
			leaderless = 0
			w.patience = firstLeaderless
		}
		f.mu.Unlock()
		w.backoff.Reset()
	}
	w.patience = min(2*w.patience, maxLeaderless)
	return nil
}

func explain(err error) error {
	switch s := status.Convert(err); {
	case s.Code() == codes.Unimplemented:
		return fmt.Errorf("%w: %w", errRefused, feature.RefuseOlder("it"))
	case s.Code() == codes.PermissionDenied:
		return fmt.Errorf("%w: %s", errRefused, s.Message())
	case strings.Contains(s.Message(), "tls: ") || strings.Contains(s.Message(), "x509: "):
		return fmt.Errorf("%w: TLS failed, so check that the bundle is this cluster's: %s", errRefused, s.Message())
	default:
		return errors.New(s.Message())
	}
}

// update takes a member's new table.
func (f *follower) update(m *member, client peerpb.AppGateServiceClient, res *peerpb.GetRoutesResponse) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.learn(res.GetMembers(), false)
	table := &proxy.AppTable{}
	if len(res.GetTable()) == 0 {
		return errors.New("it has no gate (--gate-listen)")
	}
	if err := json.Unmarshal(res.GetTable(), table); err != nil {
		return fmt.Errorf("read its routes: %w", err)
	}
	if m.err != nil || f.source == nil {
		f.cfg.Logger.Info("following a member", "member", m.address, "node", table.Node)
	}
	m.table = table
	m.client = client
	m.changed = time.Now()
	m.err = nil
	f.checkSeeds(res.GetMembers())
	f.apply()
	return nil
}

// checkSeeds warns once if the gate could not start again. An address in the bundle may be another
// name for a member, so it also must have failed. It needs mu.
func (f *follower) checkSeeds(members []string) {
	usable := func(m *member) bool { return m.seed && (m.err == nil || slices.Contains(members, m.address)) }
	outdated := !slices.ContainsFunc(f.members, usable)
	if outdated && !f.outdated {
		f.cfg.Logger.Warn("none of the configured members is in the cluster any more, " +
			"so this gate could not start again: copy the current app-gate directory")
	}
	f.outdated = outdated
}

// release ends a watch. A gate that all members refuse at its start gives up.
func (f *follower) release(m *member, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err != nil && (m.err == nil || errors.Is(err, errRefused) != errors.Is(m.err, errRefused)) {
		f.logFailure(m, err)
	}
	m.watched = false
	m.table = nil
	m.client = nil
	m.err = err
	f.apply()
	if f.source == nil &&
		errors.Is(err, errRefused) &&
		!slices.ContainsFunc(f.members, func(m *member) bool { return m.err == nil }) {
		f.giveUp(fmt.Errorf("member %s %w", m.address, err))
	}
}

// logFailure logs why a watch has ended. Every reload of a member ends one, which does no harm while
// another member responds. It needs mu.
func (f *follower) logFailure(m *member, err error) {
	otherResponds := slices.ContainsFunc(f.members, func(other *member) bool {
		return other != m && other.table != nil
	})
	if otherResponds && !errors.Is(err, errRefused) {
		f.cfg.Logger.Info("a member is unavailable; following the others", "member", m.address, "cause", err)
		return
	}
	f.cfg.Logger.Warn("cannot get routes from a member", "member", m.address, "error", err)
}

// responding returns the members that have a table, the best informed first. It needs mu.
func (f *follower) responding() []*member {
	epochs := func(m *member) (sum uint64) {
		for _, g := range m.table.Groups {
			sum += g.Primary.Epoch
		}
		return sum
	}
	members := slices.DeleteFunc(slices.Clone(f.members), func(m *member) bool { return m.table == nil })
	// A member that hangs sends no news, so the latest change is from one that does not.
	slices.SortFunc(members, func(a, b *member) int {
		return cmp.Or(
			compareBool(b.table.Quorum, a.table.Quorum),
			cmp.Compare(epochs(b), epochs(a)),
			b.changed.Compare(a.changed),
		)
	})
	return members
}

// apply gives the gate the best table. If no member responds, it keeps the last one. It needs mu.
func (f *follower) apply() {
	members := f.responding()
	if len(members) == 0 {
		return
	}
	table := *members[0].table
	f.chooseSettings(members)
	if f.cfg.NeedsKeys && f.source.KeyOptions == nil {
		f.giveUp(fmt.Errorf("node %s checks no API keys, so anyone who reaches this gate could use the model: "+
			`give the nodes keys, or add "open: true" to gate.yaml (--open)`, f.source.Node))
		f.source = nil // a reload must not take over
		return
	}
	table.Settings = f.source.Settings
	table.KeyOptions = f.source.KeyOptions // they name the groups of those routes
	if err := f.gate.Follow(&table); err != nil {
		f.cfg.Logger.Error("cannot use a member's gate settings: upgrade this gate",
			"node", f.source.Node,
			"error", err)
	}
}
