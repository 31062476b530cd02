// SPDX-License-Identifier: Apache-2.0

// Package lineage decides which backups hold the newest state.
//
// A restore makes a new cluster, which records the old one as its ancestor. It supersedes the old
// cluster unless that one was still running or wrote again afterward. A cluster that is not
// superseded is the head of a line.
// Several heads compete, and only the operator can choose between them.
package lineage

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/backup/backupstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

// Cluster is what the backups say about one cluster.
type Cluster struct {
	ID string
	// Backups are its finished backups, newest first. There is at least one.
	Backups   []backupstore.Backup
	Ancestors []*pb.Ancestor
	// Inferred means that Ancestors is deduced from the log index, not recorded.
	Inferred bool
	// lastAlive is when it last wrote or confirmed a backup.
	lastAlive time.Time
}

// Clusters is sorted by last activity, oldest first.
type Clusters []*Cluster

// Group sorts backups into their clusters.
func Group(all []backupstore.Backup) (cs Clusters) {
	// Clocks differ between leaders, so the log index decides within a cluster.
	for _, b := range slices.SortedStableFunc(slices.Values(all), func(a, b backupstore.Backup) int {
		return cmp.Or(cmp.Compare(b.Index, a.Index), b.Created.Compare(a.Created))
	}) {
		if b.Status == backupstore.Incomplete {
			continue
		}
		c := cs.Find(b.ClusterID)
		if c == nil {
			c = &Cluster{ID: b.ClusterID}
			cs = append(cs, c)
		}
		c.Backups = append(c.Backups, b)
		if len(c.Ancestors) == 0 {
			c.Ancestors = b.Summary.GetAncestors()
		}
		c.lastAlive = slices.MaxFunc([]time.Time{c.lastAlive, b.Created, b.Current}, time.Time.Compare)
	}
	slices.SortStableFunc(cs, func(a, b *Cluster) int { return a.lastAlive.Compare(b.lastAlive) })
	for i, c := range cs {
		if len(c.Ancestors) == 0 {
			c.inferAncestors(cs[:i].Heads())
		}
	}
	return cs
}

// inferAncestors is for a restore below feature level 3, whose only trace is the leap of the log
// index. A cluster with a backup from before its leap started empty, and may have restored anything
// since.
func (c *Cluster) inferAncestors(earlier Clusters) {
	if len(earlier) == 1 && c.Backups[len(c.Backups)-1].Index >= earlier[0].Backups[0].Index+snapshot.Leap {
		c.Ancestors = earlier[0].AsAncestors()
		if !c.supersedes(earlier[0]) {
			c.Ancestors = nil // they ran at the same time
		}
		c.Inferred = c.Ancestors != nil
	}
}

// AsAncestors returns the ancestors of a cluster that is restored from c now. The last is c.
func (c *Cluster) AsAncestors() []*pb.Ancestor {
	newest := c.Backups[0]
	return append(slices.Clone(c.Ancestors), &pb.Ancestor{
		ClusterId:     c.ID,
		Index:         newest.Index,
		CreatedUnixMs: newest.Created.UnixMilli(),
	})
}

// MarkRunning records that the last ancestor was running at the time of the restore: even the
// backup that was restored then counts as written afterward.
func MarkRunning(ancestors []*pb.Ancestor) { ancestors[len(ancestors)-1].CreatedUnixMs = 0 }

// Ancestor returns what c records about another cluster, or nil if it does not descend from it.
func (c *Cluster) Ancestor(id string) *pb.Ancestor {
	for _, a := range c.Ancestors {
		if a.GetClusterId() == id && id != c.ID {
			return a
		}
	}
	return nil
}

func (c *Cluster) supersedes(old *Cluster) bool {
	seen := c.Ancestor(old.ID)
	newest := old.Backups[0]
	if seen == nil ||
		cmp.Or(cmp.Compare(newest.Index, seen.GetIndex()),
			cmp.Compare(newest.Created.UnixMilli(), seen.GetCreatedUnixMs())) > 0 {
		return false
	}
	// An idle cluster writes no new backup, but still confirms its last one.
	return !slices.ContainsFunc(c.Backups, func(b backupstore.Backup) bool {
		return b.Index > newest.Index && b.Created.Before(old.lastAlive)
	})
}

// Find returns the cluster with an ID, or nil.
func (cs Clusters) Find(id string) *Cluster {
	if i := slices.IndexFunc(cs, func(c *Cluster) bool { return c.ID == id }); i >= 0 {
		return cs[i]
	}
	return nil
}

// Filter returns the clusters for which keep is true.
func (cs Clusters) Filter(keep func(*Cluster) bool) Clusters {
	return slices.DeleteFunc(slices.Clone(cs), func(c *Cluster) bool { return !keep(c) })
}

// Heads returns the clusters that no other one supersedes.
func (cs Clusters) Heads() Clusters {
	return cs.Filter(func(old *Cluster) bool {
		return !slices.ContainsFunc(cs, func(c *Cluster) bool { return c.supersedes(old) })
	})
}

// HeadsOf returns the heads among a cluster and those that descend from it.
func (cs Clusters) HeadsOf(id string) Clusters {
	return cs.Heads().Filter(func(c *Cluster) bool { return c.ID == id || c.Ancestor(id) != nil })
}

// ActiveSince returns c and the clusters that have been active since its oldest backup.
func (cs Clusters) ActiveSince(c *Cluster) Clusters {
	return cs.Filter(func(other *Cluster) bool { return !other.lastAlive.Before(c.Backups[len(c.Backups)-1].Created) })
}

// EndedBefore returns the clusters that have not written or confirmed a backup since a time.
func (cs Clusters) EndedBefore(t time.Time) Clusters {
	return cs.Filter(func(c *Cluster) bool { return c.lastAlive.Before(t) })
}

// maxListed bounds the clusters in a message.
const maxListed = 10

// String lists the clusters as choices for the operator, newest first.
func (cs Clusters) String() string {
	var choices []string
	for i, c := range slices.Backward(cs) {
		if len(choices) == maxListed {
			choices = append(choices, fmt.Sprintf("%d more", i+1))
			break
		}
		facts := "session count unknown"
		if s := c.Backups[0].Summary; s != nil {
			facts = fmt.Sprintf("sessions: %d", s.GetSessions())
		}
		if n := len(c.Ancestors); n > 0 {
			facts += fmt.Sprintf(", restored from %q", c.Ancestors[n-1].GetClusterId())
		}
		choices = append(choices, fmt.Sprintf("%q (as of %s, %s)", c.ID, c.lastAlive.UTC().Format(time.RFC3339), facts))
	}
	return strings.Join(choices, ", ")
}
