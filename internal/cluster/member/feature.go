// SPDX-License-Identifier: Apache-2.0

package member

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// founderTimeout is how long the first leader waits for a founder that it has never heard from.
	// That takes a restart between the bootstrap and the first log entry.
	founderTimeout = 10 * time.Second
	// founderInterval is the time between two attempts to reach such a founder.
	founderInterval = 100 * time.Millisecond
)

// Found writes the cluster ID of a new cluster, and in the same command its feature level and whether
// it enforces roles. It does nothing in a cluster that has an ID. The leader calls it after its
// barrier and before it serves reads.
func (m *Membership) Found(ctx context.Context, clusterID string) error {
	if m.cfg.State.ClusterID() != "" {
		return nil
	}
	conf, index := m.cfg.State.Configuration()
	if index == 0 {
		return later("the founders of the cluster are not known yet")
	}
	deadline := time.Now().Add(founderTimeout)
	roles, level, unknown := m.founders(ctx, conf)
	for roles && len(unknown) > 0 {
		if !time.Now().Before(deadline) {
			m.cfg.Logger.Warn("the new cluster starts without enforced roles, "+
				"because founders do not respond: run 'hactl auth enforce' when they are back",
				"peers", unknown)
			roles = false
			break
		}
		if err := retry.Sleep(ctx, founderInterval); err != nil {
			return err
		}
		roles, level, unknown = m.founders(ctx, conf)
	}
	first := &pb.InitCluster{ClusterId: clusterID, FeatureLevel: level, EnforceRoles: roles}
	if err := m.propose(ctx, &pb.Command{Op: &pb.Command_InitCluster{InitCluster: first}}); err != nil {
		return fmt.Errorf("write the cluster id: %w", err)
	}
	return nil
}

// founders reports whether all known founders have role certificates, and the highest level that all
// are known to support. For one that does not respond now, what it said during discovery counts.
func (m *Membership) founders(
	ctx context.Context,
	conf raft.Configuration,
) (roles bool, level uint32, unknown []raft.ServerID) {
	roles = m.cfg.RoleCertificate
	level = feature.Highest
	for _, a := range m.askAll(ctx, &plan{conf: conf}) {
		said := Seen{RoleCertificate: a.hello.GetRoleCertificate(), FeatureLevel: a.hello.GetFeatureLevel()}
		ok := true
		if a.err != nil {
			said, ok = m.cfg.Seen(a.id)
		}
		level = feature.Shared(level, said.FeatureLevel)
		if !ok {
			unknown = append(unknown, a.id)
			continue
		}
		roles = roles && said.RoleCertificate
	}
	return roles, level, unknown
}

// Upgrade raises the cluster to the requested feature level, by default the highest of this binary,
// if every member supports it. No node joins through this leader meanwhile.
func (m *Membership) Upgrade(ctx context.Context, req *pb.UpgradeClusterRequest) (*pb.UpgradeClusterResponse, error) {
	level := cmp.Or(req.GetLevel(), feature.Highest)
	if level < feature.Baseline || level > feature.Highest {
		return nil, refuse(
			"the leader %s upgrades to feature level %d, not %d: run the same release on all nodes, then retry",
			m.cfg.ID, feature.Highest, level,
		)
	}
	resp := &pb.UpgradeClusterResponse{Level: level, DryRun: req.GetDryRun()}
	err := m.change(ctx, func(ctx context.Context, p *plan) error {
		resp.PreviousLevel = m.cfg.State.FeatureLevel()
		if resp.GetPreviousLevel() >= level {
			resp.Level = resp.GetPreviousLevel()
			return nil
		}
		if err := m.allSupport(ctx, p, level); err != nil || req.GetDryRun() {
			return err
		}
		if !m.leads() { // another leader may have admitted a node since
			return m.notLeader()
		}
		err := m.propose(ctx, &pb.Command{
			Op: &pb.Command_RaiseFeatureLevel{RaiseFeatureLevel: &pb.RaiseFeatureLevel{Level: level}},
		})
		if err != nil {
			return fmt.Errorf("raise the feature level: %w", err)
		}
		m.cfg.Logger.Info("feature level raised", "from", resp.GetPreviousLevel(), "to", level)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// allSupport asks every member, because one may have been rolled back. For a member that does not
// respond, what is last known counts. That is safe only for feature.Baseline: a member that has been
// rolled back below it is refused in any case.
func (m *Membership) allSupport(ctx context.Context, p *plan, level uint32) error {
	var obstacles []string
	for _, a := range m.askAll(ctx, p) {
		if a.err != nil {
			if m.checkLastKnown(a.id) != nil || level > feature.Baseline {
				obstacles = append(obstacles, fmt.Sprintf("%s is unreachable (%v)", a.id, a.err))
			}
		} else if supported := feature.Of(a.hello.GetFeatureLevel()); supported < level {
			obstacles = append(obstacles,
				fmt.Sprintf("%s supports only level %d (version %s)", a.id, supported, a.hello.GetVersion()))
		}
	}
	if len(obstacles) > 0 {
		return refuse(
			"cannot upgrade to feature level %d: %s: upgrade and start every member, or remove those that are gone",
			level, strings.Join(obstacles, "; "),
		)
	}
	return nil
}

// answer is the outcome of a Hello to one member.
type answer struct {
	id    raft.ServerID
	hello *peerpb.HelloResponse
	err   error
}

// askAll sends a Hello to all other members in parallel, and returns the answers sorted by ID. A
// node that has only a record counts too: the configuration that adds it may still commit.
func (m *Membership) askAll(ctx context.Context, p *plan) []answer {
	ids := slices.Collect(maps.Keys(p.records))
	for _, s := range p.conf.Servers {
		ids = append(ids, s.ID)
	}
	slices.Sort(ids)
	ids = slices.DeleteFunc(slices.Compact(ids), func(id raft.ServerID) bool { return id == m.cfg.ID })
	answers := make([]answer, len(ids))
	var asking sync.WaitGroup
	for i, id := range ids {
		asking.Go(func() {
			address := cmp.Or(m.cfg.Address(id), p.records[id].GetAddress())
			hello, err := m.cfg.Greet(ctx, address)
			if err == nil && hello.GetNodeId() != string(id) {
				err = fmt.Errorf("the node at %s is %s", address, hello.GetNodeId())
			}
			answers[i] = answer{id, hello, err}
		})
	}
	asking.Wait()
	return answers
}

// checkLevel refuses a node that is too old to become a member.
func (m *Membership) checkLevel(id string, supported uint32) error {
	if err := feature.CheckNode(id, supported); err != nil {
		return refuse("%v", err)
	}
	if level := m.cfg.State.FeatureLevel(); supported < level {
		return refuse("node %s supports only feature level %d, but the cluster is at level %d: upgrade that node",
			id, supported, level)
	}
	return nil
}

// ReadyForBaseline reports whether no member is known to be too old for feature.Baseline.
func (m *Membership) ReadyForBaseline() bool {
	_, index := m.cfg.State.Configuration()
	return index > 0 && m.cfg.State.ClusterID() != "" && len(m.baselineObstacles()) == 0
}

// LevelWarnings tells status why the cluster has not raised itself to feature.Baseline.
func (m *Membership) LevelWarnings() []string {
	level := m.cfg.State.FeatureLevel()
	if level >= feature.Baseline || m.cfg.State.ClusterID() == "" {
		return nil
	}
	var warnings []string
	for _, obstacle := range m.baselineObstacles() {
		warnings = append(warnings, fmt.Sprintf("the cluster stays at feature level %d, because %s", level, obstacle))
	}
	return warnings
}

// baselineObstacles has a line for each member that is too old.
func (m *Membership) baselineObstacles() (obstacles []string) {
	conf, _ := m.cfg.State.Configuration()
	for _, s := range conf.Servers {
		if s.ID == m.cfg.ID {
			continue
		}
		if err := m.checkLastKnown(s.ID); err != nil {
			obstacles = append(obstacles, err.Error())
		}
	}
	return obstacles
}

// checkLastKnown refuses a member that was too old when this node last heard from it, or else when
// it last recorded its version. A member that is merely down must not hold the level back, because
// the records of model servers have no health codes below feature.Baseline.
func (m *Membership) checkLastKnown(id raft.ServerID) error {
	if seen, ok := m.cfg.Seen(id); ok {
		return feature.CheckNode(string(id), seen.FeatureLevel)
	}
	for _, record := range m.cfg.State.Members() {
		if record.GetNodeId() == string(id) {
			return feature.CheckVersion("node "+string(id), record.GetVersion())
		}
	}
	return nil
}

// FeatureLevels returns the levels of the cluster and its members as this node last heard them.
func (m *Membership) FeatureLevels() *pb.FeatureLevels {
	if m.cfg.State.ClusterID() == "" {
		return &pb.FeatureLevels{}
	}
	levels := &pb.FeatureLevels{Cluster: m.cfg.State.FeatureLevel(), Members: map[string]uint32{}}
	common := feature.Highest
	conf, _ := m.cfg.State.Configuration()
	for _, s := range conf.Servers {
		if s.ID == m.cfg.ID {
			levels.Members[string(s.ID)] = feature.Highest
		} else if seen, ok := m.cfg.Seen(s.ID); ok {
			levels.Members[string(s.ID)] = feature.Of(seen.FeatureLevel)
		}
		common = min(common, levels.GetMembers()[string(s.ID)])
	}
	if common == feature.Highest && common > levels.GetCluster() {
		levels.Available = common
	}
	return levels
}
