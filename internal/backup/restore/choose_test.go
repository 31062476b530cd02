// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

// simCluster is a cluster whose data is a list of unique writes.
type simCluster struct {
	id       string
	index    uint64
	settings *pb.ClusterSettings
	// The rest is the truth, which the code under test does not see.
	parent         *simCluster
	inherited      int // how much of data came from the parent
	lastBackup     int64
	rehearsal      bool
	data, backedUp []int
	newest         string
}

func (c *simCluster) descendsFrom(id string) bool {
	return c != nil && (id == "" || c.id == id || c.parent.descendsFrom(id))
}

// simulation has three founders, each with its own store.
type simulation struct {
	t        *testing.T
	rng      *rand.Rand
	now      int64
	stores   catalog
	clusters []*simCluster
	flags    Restorer // they stay set
	// forked is whether there has been a reason to ask.
	forked          bool
	restored, asked int
}

func (s *simulation) start() *simCluster {
	c := &simCluster{
		id:       fmt.Sprint("c", len(s.clusters)),
		index:    1,
		settings: &pb.ClusterSettings{FeatureLevel: feature.Highest},
	}
	s.clusters = append(s.clusters, c)
	return c
}

func (s *simulation) backUp(c *simCluster) {
	s.now++
	c.lastBackup = s.now
	c.newest, c.backedUp = fmt.Sprint(s.now), slices.Clone(c.data)
	store := &s.stores[s.rng.IntN(len(s.stores))]
	if s.rng.IntN(2) == 0 { // retention
		store.backups = slices.DeleteFunc(store.backups, func(b backupstore.Backup) bool { return b.ClusterID == c.id })
	}
	store.backups = append(store.backups, backupstore.Backup{
		Name: c.newest, Status: backupstore.Good, ClusterID: c.id, Index: c.index, Created: time.Unix(s.now, 0),
		Summary: &pb.BackupSummary{Ancestors: c.settings.GetAncestors()},
	})
}

func (s *simulation) ignored(c *simCluster) bool {
	return slices.Contains(strings.Split(s.flags.Ignore, ","), c.id)
}

// pick returns any cluster that an operator may want, or nil.
func (s *simulation) pick() *simCluster {
	wanted := slices.DeleteFunc(slices.Clone(s.clusters), func(c *simCluster) bool {
		return c.rehearsal || c.newest == "" || s.ignored(c)
	})
	if len(wanted) == 0 {
		return nil
	}
	return wanted[s.rng.IntN(len(wanted))]
}

// answer sets the flags for one cluster, as the error message says.
func (s *simulation) answer(wanted *simCluster) {
	s.flags.ClusterID = wanted.id
	for _, c := range s.clusters {
		if c != wanted && c.descendsFrom(wanted.id) {
			s.flags.Ignore += "," + c.id
		}
	}
}

// checkPassedOver fails if a cluster with a later backup than b is left out without a fresh choice
// and a note.
func (s *simulation) checkPassedOver(b backupstore.Backup) {
	for _, c := range s.clusters {
		if !s.ignored(c) &&
			c.lastBackup > b.Created.Unix() &&
			(s.flags.ClusterID != b.ClusterID || s.flags.passedOver(s.stores, b) == nil) {
			s.t.Fatalf("asked for the line of %q, got %s, but %s has backed up later",
				s.flags.ClusterID, b.ClusterID, c.id)
		}
	}
}

func (s *simulation) restore() *simCluster {
	found, err := s.flags.choose(s.stores)
	if errors.Is(err, errCompeting) && s.forked {
		s.asked++
		s.answer(s.pick())
		found, err = s.flags.choose(s.stores)
	}
	must(s.t, err)
	next := s.start()
	if len(found) > 0 {
		b := found[0].Backup
		next.parent = s.clusters[slices.IndexFunc(s.clusters, func(c *simCluster) bool { return c.id == b.ClusterID })]
		if b.Name != next.parent.newest || next.parent.rehearsal || !next.parent.descendsFrom(s.flags.ClusterID) {
			s.t.Fatalf("asked for the line of %q, got backup %s of %+v", s.flags.ClusterID, b.Name, next.parent)
		}
		ancestors, _, err := s.flags.ancestry(s.t.Context(), s.stores, b)
		must(s.t, err)
		next.settings, next.index = state.WithAncestors(
			next.settings,
			ancestors...,
		), highestIndex(s.stores.backups())+snapshot.Leap
		next.data = slices.Clone(next.parent.backedUp)
		next.inherited = len(next.data)
		s.checkPassedOver(b)
		s.restored++
	}
	for _, c := range s.clusters {
		if !c.rehearsal &&
			!s.ignored(c) &&
			c.descendsFrom(s.flags.ClusterID) &&
			slices.ContainsFunc(c.backedUp, func(w int) bool { return !slices.Contains(next.data, w) }) {
			s.t.Fatalf("the restore has %v, but %s has backed up %v", next.data, c.id, c.backedUp)
		}
	}
	return next
}

func (s *simulation) run() {
	c := s.restore()
	for step := range 60 {
		switch n := s.rng.IntN(21); {
		case n < 7:
			c.data, c.index = append(c.data, step), c.index+1
		case n < 13:
			s.backUp(c)
		case n < 17: // total loss
			c = s.restore()
		case n == 17: // total loss and an empty start
			c, s.forked = s.start(), true
		case n == 18: // a recovery, which may lose the last write
			if last := len(c.data) - 1; last >= c.inherited {
				c.data = c.data[:last]
			}
			c.index += snapshot.Leap / 10
		case n == 19: // the nodes of a lost cluster come back for a while
			if old := s.pick(); old != nil {
				old.data, old.index, s.forked = append(old.data, step), old.index+1, true
				s.backUp(old)
			}
		case c.newest != "": // a rehearsal that writes to the same store; the original may never write again
			flags := s.flags
			s.answer(c)
			s.flags.Running = func(_ context.Context, id string) bool { return id == c.id }
			other := s.restore()
			s.flags, s.forked, other.rehearsal = flags, true, true
			s.backUp(other)
		}
	}
}

func TestChoose_NewestOfTheLineOrAsks(t *testing.T) {
	var restored, asked int
	for seed := range uint64(1000) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			s := simulation{
				t:      t,
				rng:    rand.New(rand.NewPCG(seed, 0)),
				stores: catalog{{requested: true}, {requested: true}, {}},
				flags:  Restorer{IfExists: true},
			}
			s.run()
			restored, asked = restored+s.restored, asked+s.asked
		})
	}
	t.Logf("%d restores, of which %d asked first", restored, asked)
}

func TestAncestry_NameLeftOverFromTheLastRestore(t *testing.T) {
	older, mistake := backupstore.Backup{
		Name:      "older",
		ClusterID: "a",
		Index:     5,
	}, backupstore.Backup{Name: "mistake", ClusterID: "a", Index: 9}
	c := catalog{
		{requested: true, single: true, backups: []backupstore.Backup{older}},
		{backups: []backupstore.Backup{older, mistake}},
	}
	var r Restorer
	ancestors, newest, err := r.ancestry(t.Context(), c, older)
	must(t, err)
	if notes := undone(older, newest); !slices.Equal(notes, []string{"changes up to the newer backup mistake"}) {
		t.Errorf("undone: %s", notes)
	}
	c[1].backups = append(c[1].backups, backupstore.Backup{
		Name:      "next",
		ClusterID: "b",
		Index:     2 * snapshot.Leap,
		Summary:   &pb.BackupSummary{Ancestors: ancestors},
	})
	if _, _, err := r.ancestry(t.Context(), c, older); !errors.Is(err, errCompeting) {
		t.Errorf("the same name again: %v", err)
	}
	found, err := r.choose(catalog{{requested: true, backups: c[1].backups}})
	if err != nil || found[0].Name != "next" {
		t.Errorf("the whole store: %v, %v", found, err)
	}
	r.Ignore = "x, b"
	_, _, err = r.ancestry(t.Context(), c, older)
	must(t, err)
}

func TestWithoutRecordedAncestry_Asks(t *testing.T) {
	original := backupstore.Backup{Name: "original", ClusterID: "a", Index: 5, Created: time.Unix(1, 0)}
	empty := backupstore.Backup{Name: "empty", ClusterID: "b", Index: 2, Created: time.Unix(2, 0)}
	restored := backupstore.Backup{Name: "restored", ClusterID: "b", Index: 2 * snapshot.Leap, Created: time.Unix(3, 0)}
	var r Restorer
	_, err := r.choose(catalog{{requested: true, backups: []backupstore.Backup{original, empty, restored}}})
	if !errors.Is(err, errCompeting) {
		t.Errorf("an empty start that restored its own backup: %v", err)
	}
	named := catalog{
		{requested: true, single: true, backups: []backupstore.Backup{original}},
		{backups: []backupstore.Backup{restored}},
	}
	if _, _, err := r.ancestry(t.Context(), named, original); !errors.Is(err, errCompeting) {
		t.Errorf("a name left over from the last restore: %v", err)
	}
}
