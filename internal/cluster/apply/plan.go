// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/cluster/provision"
	"github.com/hastate/hastate/internal/security/pki"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Step is one item of the plan.
type Step struct {
	// Action is write, record, start, upgrade, install, promote, remove, revoke or delete.
	Action string `json:"action"`
	// Target is a host's address, a group, the directory or "cluster".
	Target  string             `json:"target"`
	Summary string             `json:"summary"`
	Changes []provision.Change `json:"changes,omitempty"`
	Done    bool               `json:"done"`

	// host is set if the step brings it up to date. do is nil for what Do does first.
	host *host
	do   func(context.Context) error
}

const (
	actionStart, actionUpgrade, actionInstall = "start", "upgrade", "install"
	actionWrite, actionRecord, actionRemove   = "write", "record", "remove"
)

// Package is the hastate package.
type Package struct {
	name    string
	sum     string
	data    []byte
	command []string
}

// ReadPackage reads a .deb or an .rpm.
func ReadPackage(path string) (*Package, error) {
	command := map[string][]string{
		".deb": {"dpkg", "--force-confold", "-i"},
		".rpm": {"rpm", "-U", "--replacepkgs", "--oldpackage"},
	}[filepath.Ext(path)]
	if command == nil {
		return nil, fmt.Errorf("%s is not a .deb or an .rpm", path)
	}
	data, err := os.ReadFile(path)
	return &Package{filepath.Base(path), fmt.Sprintf("%x", sha256.Sum256(data)), data, command}, err
}

func (r *Run) needsPackage(h *host) bool {
	return r.Package != nil && h.facts["package"] != r.Package.sum+" "+h.facts["version"]
}

// plan orders the steps. Lost hosts go first and new ones next, which restores the redundancy that
// the other steps need. Upgrades precede installs, whose files may need the new version.
func (r *Run) plan(ctx context.Context) error {
	lost, leaving, err := r.removals()
	if err != nil {
		return err
	}
	var starts, upgrades []Step
	for _, h := range r.hosts {
		switch {
		case h.err != nil && member(r.status, h.ID) == nil && !r.Force: // the other steps count on a new host
			return r.Unreachable()
		case h.err != nil:
		case h.version() == "" && r.Package == nil:
			return Error{
				fmt.Errorf("%s does not have hastate", h.Address),
				"nothing was done: add --package with the .deb or .rpm, or install it there",
			}
		case !h.running():
			starts = append(starts, r.startStep(h))
		case r.needsPackage(h):
			upgrades = append(upgrades, r.upgradeStep(h, "install "+r.Package.name+" over "+h.version()+", and reload"))
		case slices.ContainsFunc(r.Plan.Nodes(h.Host), func(id string) bool {
			m := member(r.status, id)
			return m.GetReachable() && m.GetVersion() != "" && m.GetVersion() != h.version()
		}):
			upgrades = append(upgrades, r.upgradeStep(h, "reload, to use the installed "+h.version()))
		}
	}
	rank := func(s Step) int {
		return slices.Index([]bool{s.host.facts["busy"] != "", s.host.ID != r.status.GetLeaderId(), true}, true)
	}
	slices.SortStableFunc(upgrades, func(a, b Step) int { return rank(a) - rank(b) })
	first, err := r.firstSteps(ctx)
	last, lastErr := r.lastSteps(ctx)
	r.Steps = slices.Concat(first, lost, starts, upgrades, r.differences(), r.promotions(), leaving, last)
	return errors.Join(err, lastErr)
}

// firstSteps describe what Do does before it touches a host.
func (r *Run) firstSteps(ctx context.Context) (steps []Step, err error) {
	own := slices.DeleteFunc(slices.Clone(r.Plan.Changes), func(c provision.Change) bool {
		id, _, _ := strings.Cut(c.Paths[0], "/")
		return r.host(id) != nil // the hosts' steps have those
	})
	if len(r.Plan.Changes) > 0 {
		steps = append(steps, Step{
			Action:  actionWrite,
			Target:  r.Plan.Path(),
			Summary: "write the hosts' files",
			Changes: own,
		})
	}
	record := Step{
		Action:  actionRecord,
		Target:  "cluster",
		Summary: fmt.Sprintf("record revision %d", r.Revision.Number),
	}
	keysDiffer := false
	if r.cluster.Client != nil {
		keys, err := r.compareKeys(ctx)
		if err != nil {
			return nil, err
		}
		keysDiffer = !keys.Empty()
		if len(keys.Removed) > 0 {
			record.Summary += ", and refuse the removed keys of " + strings.Join(keys.Removed, ", ") + " at once"
		}
	}
	if keysDiffer || r.stored.ID() != r.Revision.ID() || len(r.stored.Pending) > 0 {
		steps = append(steps, record)
	}
	return steps, nil
}

func (r *Run) startStep(h *host) Step {
	step := Step{Action: actionStart, Target: h.Address, Summary: "first install", host: h}
	if h.installed != nil {
		step.Changes = provision.Compare(h.Host, h.installed, h.wanted).Changes
		step.Summary = "install, and start its stopped node"
	} else if servers := h.wanted.Servers(); len(servers) > 0 {
		step.Summary += ", with the servers " + strings.Join(servers, ", ")
	}
	step.do = func(ctx context.Context) error {
		if r.needsPackage(h) {
			if err := r.installPackage(ctx, h); err != nil {
				return err
			}
		}
		return r.install(ctx, h)
	}
	return step
}

func (r *Run) upgradeStep(h *host, summary string) Step {
	return Step{
		Action:  actionUpgrade,
		Target:  h.Address,
		Summary: summary,
		host:    h,
		do: func(ctx context.Context) error {
			if err := r.spare(ctx, h, nil); err != nil {
				return err
			}
			if r.needsPackage(h) {
				return r.installPackage(ctx, h)
			}
			return h.change(ctx, r.report, reloadScript, nil)
		},
	}
}

// differences returns the installs of the running hosts. Those that are in the middle of one, or
// partly down, go first.
func (r *Run) differences() (steps []Step) {
	var order []provision.Host
	differences := map[string]provision.Difference{}
	installed := map[string]provision.Files{}
	summaries := map[string]string{}
	urgent := map[string]bool{}
	for _, h := range r.hosts {
		if !h.running() {
			continue
		}
		d := provision.Compare(h.Host, h.installed, h.wanted)
		want := r.Revision.Hosts[h.ID]
		differences[h.ID] = d
		installed[h.ID] = h.installed
		switch runs := r.status.GetFleet().GetHostDigests()[h.ID]; {
		case h.facts["busy"] != "":
			summaries[h.ID] = "finish an interrupted change"
			urgent[h.ID] = true
		case len(h.stopped()) > 0:
			summaries[h.ID] = "install, and start " + strings.Join(h.stopped(), ", ")
			urgent[h.ID] = true
		case len(d.Interrupted) > 0:
			summaries[h.ID] = "install, which stops or restarts the servers of " +
				strings.Join(slices.Compact(d.Interrupted), ", ")
		case len(d.Changes) > 0, h.revision().Own() != want, runs != "" && runs != want:
			summaries[h.ID] = "install, and reload"
		default:
			continue
		}
		order = append(order, h.Host)
	}
	provision.Order(order, differences, installed)
	for _, first := range []bool{true, false} {
		for _, next := range order {
			h := r.host(next.ID)
			d := differences[next.ID]
			if urgent[h.ID] == first {
				steps = append(steps, Step{
					Action:  actionInstall,
					Target:  h.Address,
					Summary: summaries[h.ID],
					Changes: d.Changes,
					host:    h,
					do: func(ctx context.Context) error {
						// Its servers may be the replacements.
						if err := r.Unreachable(); err != nil && len(d.Lost) > 0 && !r.Force {
							return err
						}
						if err := r.spare(ctx, h, d.Interrupted); err != nil {
							return err
						}
						return r.install(ctx, h)
					},
				})
			}
		}
	}
	return steps
}

// removals returns the steps for the hosts that are gone, and for those that have to be stopped.
func (r *Run) removals() (lost, leaving []Step, err error) {
	members := map[string][]string{}
	for _, gone := range r.Plan.AllSteps().Leaving {
		for _, id := range gone.Nodes {
			// The ID may now be that of a new host at the same address.
			if (r.status == nil || member(r.status, id) != nil) &&
				(r.host(gone.ID).wanted == nil || !slices.Contains(r.Plan.Nodes(gone.Host), id)) {
				members[gone.ID] = append(members[gone.ID], id)
			}
		}
		if h := r.host(gone.ID); members[h.ID] == nil && h.wanted == nil && h.installed != nil {
			members[h.ID] = []string{}
		}
	}
	for _, h := range r.hosts {
		if h.err != nil || h.running() || h.facts["member"] != "" {
			continue
		}
		// A member that has lost its data can only join as a new one. The file may no longer have
		// its server.
		for _, m := range r.status.GetMembers() {
			id := m.GetNodeId()
			address, _, _ := net.SplitHostPort(m.GetAddress())
			own := slices.Contains(r.Plan.Nodes(h.Host), id) || address == h.Address && strings.HasPrefix(id, h.ID+"-")
			if own && !m.GetReachable() && !slices.Contains(members[h.ID], id) {
				members[h.ID] = append(members[h.ID], id)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(members)) {
		h := r.host(id)
		nodes := members[id]
		step := Step{
			Action:  actionRemove,
			Target:  h.Address,
			Summary: "stop its nodes, and remove them from the cluster",
			do:      func(ctx context.Context) error { return r.remove(ctx, h, nodes) },
		}
		alive := slices.ContainsFunc(nodes, func(id string) bool { return member(r.status, id).GetReachable() })
		switch {
		case h.wanted == nil && h.running():
			leaving = append(leaving, step)
		case alive && h.wanted != nil: // its install removes them
		case alive && !r.Force:
			return nil, nil, Error{
				fmt.Errorf("%s is to leave and is still running, but cannot be stopped: %w",
					h.Address, cmp.Or(h.err, errors.New("systemd does not run it"))),
				"nothing was done: fix ssh or turn the host off, or add --force",
			}
		default:
			step.Summary = "its nodes are gone: remove them from the cluster"
			lost = append(lost, step)
		}
	}
	return lost, leaving, nil
}

func (r *Run) promotions() (steps []Step) {
	for _, h := range r.Plan.AllSteps().Promote {
		if member(r.status, h.ID).GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
			steps = append(steps, Step{
				Action:  "promote",
				Target:  h.Address,
				Summary: "give it a vote",
				do:      func(ctx context.Context) error { return r.promote(ctx, h.ID) },
			})
		}
	}
	return steps
}

// lastSteps revoke the certificates of the removed hosts, and delete the groups of the removed
// models.
func (r *Run) lastSteps(ctx context.Context) (steps []Step, err error) {
	all := r.Plan.AllSteps()
	var revoked *pb.ListRevokedResponse
	if len(all.Leaving) > 0 && r.cluster.Client != nil {
		revoked, err = call(
			ctx,
			r.cluster,
			pb.NewAuthServiceClient,
			pb.AuthServiceClient.ListRevoked,
			&pb.ListRevokedRequest{},
		)
		if err != nil {
			return nil, err
		}
	}
	for _, h := range all.Leaving {
		paths := slices.DeleteFunc(slices.Clone(h.Certificates), func(path string) bool {
			cert, err := pki.Read(path) // Write may have yet to move it there
			return err == nil &&
				slices.ContainsFunc(revoked.GetCertificates(), func(c *pb.RevokedCertificate) bool {
					return c.GetId() == cert.ID
				})
		})
		if len(paths) > 0 {
			steps = append(steps, Step{
				Action:  "revoke",
				Target:  h.Address,
				Summary: "revoke the old host's certificates",
				do:      func(ctx context.Context) error { return r.revoke(ctx, paths) },
			})
		}
	}
	for _, name := range all.DeadGroups {
		if r.status == nil ||
			slices.ContainsFunc(r.status.GetGroups(), func(g *pb.Group) bool { return g.GetName() == name }) {
			steps = append(steps, Step{
				Action:  "delete",
				Target:  name,
				Summary: "delete the group of the removed model",
				do:      func(ctx context.Context) error { return r.deleteGroup(ctx, name) },
			})
		}
	}
	return steps, nil
}
