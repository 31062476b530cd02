// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/backup/lineage"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// errCompeting means that the operator has to choose.
var errCompeting = errors.New("the backups of several clusters compete")

// catalog is the listings of all founders. The first is this node's --restore-from.
type catalog []listing

// candidate is a backup in one store.
type candidate struct {
	backupstore.Backup
	store *backupstore.Store
}

func (c catalog) backups() (all []backupstore.Backup) {
	for _, l := range c {
		all = append(all, l.backups...)
	}
	return all
}

func (c catalog) requested() catalog {
	return slices.DeleteFunc(slices.Clone(c), func(l listing) bool { return !l.requested })
}

// named reports whether --restore-from names one backup.
func (c catalog) named() bool {
	return slices.ContainsFunc(c, func(l listing) bool { return l.single })
}

// locate returns every copy of the wanted backups, in their order.
func (c catalog) locate(wanted []backupstore.Backup) (found []candidate) {
	for _, w := range slices.CompactFunc(slices.Clone(wanted), sameBackup) {
		for _, l := range c {
			if i := slices.IndexFunc(l.backups, func(b backupstore.Backup) bool { return sameBackup(b, w) }); i >= 0 {
				found = append(found, candidate{l.backups[i], l.store})
			}
		}
	}
	return found
}

func sameBackup(a, b backupstore.Backup) bool {
	return a.Name == b.Name && a.ClusterID == b.ClusterID && a.Index == b.Index
}

// clusters groups backups, without those that the operator has ruled out.
func (r *Restorer) clusters(all []backupstore.Backup) lineage.Clusters {
	ignored := strings.Fields(strings.ReplaceAll(r.Ignore, ",", " "))
	return lineage.Group(all).Filter(func(c *lineage.Cluster) bool {
		return c.ID != "" && !slices.Contains(ignored, c.ID)
	})
}

// choose returns the backups to try, best first. There are none only if the stores have none.
func (r *Restorer) choose(c catalog) ([]candidate, error) {
	if c.named() {
		return c.requested().chooseNamed()
	}
	all := r.clusters(c.backups())
	requested := r.clusters(c.requested().backups())
	heads := all.Heads()
	switch {
	case r.ClusterID != "":
		if heads = all.HeadsOf(r.ClusterID); len(heads) == 0 {
			return nil, fmt.Errorf("there is no backup of cluster %q or its successors: "+
				"check --restore-cluster against 'hactl backup list'",
				r.ClusterID)
		}
		// The setting may be left over from an earlier restore, so it does not decide against later
		// clusters.
		if len(heads) == 1 && heads[0].ID != r.ClusterID {
			heads = all.Heads().ActiveSince(heads[0])
		}
	case len(requested) == 0 && !r.IfExists:
		return nil, nil
	}
	switch {
	case len(heads) == 1:
		return c.locate(heads[0].Backups), nil
	case len(all) == 0:
		return nil, nil
	}
	return nil, fmt.Errorf(
		"%w: choose one with --restore-cluster, and rule out any that were restored from it with --restore-ignore: %s",
		errCompeting, heads,
	)
}

// passedOver names the competing lines that a restore of b leaves out.
func (r *Restorer) passedOver(c catalog, b backupstore.Backup) []string {
	others := r.clusters(c.backups()).Heads().Filter(func(c *lineage.Cluster) bool { return c.ID != b.ClusterID })
	if len(others) > 0 {
		return []string{"the data of the competing cluster " + others.String()}
	}
	return nil
}

func (c catalog) chooseNamed() ([]candidate, error) {
	copies := c.backups()
	if len(copies) == 0 {
		return nil, fmt.Errorf("%s does not exist: check the name against 'hactl backup list'", c[0].store)
	}
	if slices.ContainsFunc(copies, func(b backupstore.Backup) bool {
		return b.ClusterID != copies[0].ClusterID || b.Index != copies[0].Index
	}) {
		return nil, errors.New("the founders name different backups: give all of them the same --restore-from")
	}
	return c.locate(copies), nil
}

// ancestry returns the ancestors of a cluster that begins from b, and the newest backups of b's
// line.
func (r *Restorer) ancestry(
	ctx context.Context,
	c catalog,
	b backupstore.Backup,
) (ancestors []*pb.Ancestor, newest []backupstore.Backup, err error) {
	b.Status = backupstore.Good // it has been verified
	all := r.clusters(append(c.backups(), b))
	parent := all.Find(b.ClusterID)
	if parent == nil {
		return nil, nil, fmt.Errorf("%s is a backup of cluster %q, which --restore-ignore rules out",
			b.Name, b.ClusterID)
	}
	ancestors = parent.AsAncestors()
	newest = []backupstore.Backup{parent.Backups[0]}
	if r.running == b.ClusterID || r.Running != nil && r.Running(ctx, b.ClusterID) {
		r.running = b.ClusterID
		lineage.MarkRunning(ancestors)
	}
	if !c.named() {
		return ancestors, newest, nil
	}
	if r.ClusterID != "" && b.ClusterID != r.ClusterID && parent.Ancestor(r.ClusterID) == nil {
		return nil, nil, fmt.Errorf("%s is a backup of cluster %q, but --restore-cluster is %q",
			b.Name, b.ClusterID, r.ClusterID)
	}
	// The name may be left over from the last restore. Below feature level 3, that one did not
	// record it.
	continues := func(c *lineage.Cluster) bool {
		a := c.Ancestor(b.ClusterID)
		return a != nil && (c.Inferred || a.GetNamedIndex() == b.Index)
	}
	if successors := all.Filter(continues); len(successors) > 0 {
		return nil, nil, fmt.Errorf("%w: the cluster of %s was restored before, and newer backups continue from it: "+
			"set --restore-from to their store, or rule them out with --restore-ignore: %s",
			errCompeting, b.Name, successors)
	}
	ancestors[len(ancestors)-1].NamedIndex = b.Index
	for _, head := range all.HeadsOf(b.ClusterID) {
		newest = append(newest, head.Backups[0])
	}
	return ancestors, newest, nil
}

// maxIndex leaves room for leaps below 2^53, the limit of a JSON number. A higher index in a name
// is not genuine.
const maxIndex = 1 << 52

// highestIndex is the highest log index that any cluster is known to have reached.
func highestIndex(all []backupstore.Backup) (index uint64) {
	for _, b := range all {
		if b.Index < maxIndex {
			index = max(index, b.Index)
		}
	}
	return index
}
