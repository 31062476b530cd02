// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"fmt"
	"path/filepath"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/snapshot"
)

// adviceLost is what helps a node that has lost a part of its data.
const adviceLost = "restore the file; if it is lost, " + hastate.AdviceLost

// checkData refuses a data folder of which a part is missing or older than the
// rest. None of it would be noticed later: the node would go on with another state
// than its peers have, or vote twice in a term.
func (d *Dir) checkData() error {
	dir := d.cfg.Path
	log := filepath.Base(d.Log.Path())
	flushed := d.State.Flushed()
	needs := d.Snapshots.Needs()
	if flushed < needs {
		return fmt.Errorf("%w: data directory %s: the state file state.db ends at log entry %d, "+
			"but the snapshots need %d: state.db is missing or older than the other files: %s",
			hastate.ErrPrecondition, dir, flushed, needs, adviceLost)
	}
	kept, err := d.Snapshots.List()
	if err != nil {
		return fmt.Errorf("list the snapshots: %w", err)
	}
	// Raft writes a term before anything else, and it writes it to the log file.
	term, err := d.Log.GetUint64([]byte("CurrentTerm"))
	if term == 0 && d.justSeeded() {
		return nil
	}
	if known := err == nil && term > 0; !known && (flushed > 0 || len(kept) > 0) {
		return fmt.Errorf("%w: data directory %s: the log %s has no term, but the state reaches log entry %d: "+
			"the log is missing, including this node's votes: %s",
			hastate.ErrPrecondition, dir, log, flushed, adviceLost)
	}
	// It knows the term of every entry before it has the entry, or a snapshot with it.
	if _, reached := d.State.Applied(); err == nil && term < reached {
		return fmt.Errorf("%w: data directory %s: the log %s is at term %d, "+
			"but the state file state.db has entries of term %d: "+
			"the log, including this node's votes, is older than the other files: %s",
			hastate.ErrPrecondition, dir, log, term, reached, adviceLost)
	}
	first, err := d.Log.FirstIndex()
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	if first > 1 && len(kept) == 0 {
		return fmt.Errorf("%w: data directory %s: the log starts at entry %d and no snapshot covers the earlier "+
			"entries: the snapshots directory is missing: %s",
			hastate.ErrPrecondition, dir, first, adviceLost)
	}
	// The state is made of entries of the log, so the log goes as far, unless it was
	// received in a snapshot.
	last, err := d.Log.LastIndex()
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	if reach := max(last, d.Snapshots.Covers()); reach < flushed {
		return fmt.Errorf("%w: data directory %s: the log %s ends at entry %d, "+
			"but the state file state.db reaches %d: the log is older than the other files or truncated, "+
			"and lacks entries that this node acknowledged: %s",
			hastate.ErrPrecondition, dir, log, last, flushed, adviceLost)
	}
	return nil
}

// justSeeded reports whether the state is a new cluster's first, made from a backup, with nothing
// after it. The node that installs it has no term until the first election.
func (d *Dir) justSeeded() bool {
	applied, term := d.State.Applied()
	_, configured := d.State.Configuration()
	last, err := d.Log.LastIndex()
	return err == nil &&
		last <= applied &&
		applied >= snapshot.Leap &&
		applied == configured &&
		term == fsm.SeedTerm &&
		d.Snapshots.Covers() == applied
}
