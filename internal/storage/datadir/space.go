// SPDX-License-Identifier: Apache-2.0

package datadir

// minLogBytes is what the log may keep on the fullest disk.
const minLogBytes = 2 << 20

// Space is a measurement of one node's disk, in bytes.
type Space struct {
	// Free is the free space, less what the state has yet to write.
	Free int64
	// Log is what the log would give back if it were compacted.
	Log int64
	// State is the size of the state.
	State int64
	// Margin is what the node needs for leases, deletes and purges.
	Margin int64
	// Stuck means that the node has no room for the snapshot that it needs to catch up.
	Stuck bool
}

// Level says how much of its reserve a disk has left.
type Level int

// The levels, from best to worst.
const (
	// Ample: there is nothing to report.
	Ample Level = iota
	// Low: the store has reached about three quarters of its limit.
	Low
	// Short: the reserve is not free, so the store must not grow.
	Short
	// Critical: there is no room to rewrite the state file, so even overwrites must stop.
	Critical
	// Exhausted: the margin is partly used too. The store stops before that, so the cause is another
	// program.
	Exhausted
)

// Available is the free space once the log is compacted.
func (s Space) Available() int64 { return s.Free + s.Log }

// Reserve is the space that has to stay free. A node that has fallen behind stores a snapshot
// twice before it can remove its old state.
func (s Space) Reserve() int64 { return s.Margin + 2*s.State }

// MaxState is the size of the state at which only the reserve is free. Each byte takes three: its
// own, and two of the reserve.
func (s Space) MaxState() int64 { return max(0, s.Available()+s.State-s.Margin) / 3 }

// WithState estimates the same disk with a state of another size.
func (s Space) WithState(size int64) Space {
	s.Free = max(0, s.Free+s.State-size)
	s.State = size
	return s
}

// CanReceive reports whether there is room for a snapshot of that size, and for the state made of it.
func (s Space) CanReceive(size int64) bool { return s.Free >= 2*size }

// Level classifies the measurement.
func (s Space) Level() Level {
	available := s.Available()
	switch {
	case available < s.Margin*3/4:
		return Exhausted
	case available < s.Margin+s.State, s.Free < s.Margin/2:
		return Critical
	case available < s.Reserve():
		return Short
	case available < s.Reserve()+s.Margin+s.State:
		return Low
	}
	return Ample
}

// Excess is how much of the state has to be deleted for the store to grow again, or for a low disk
// to have ample space. isEnough is false if not even deleting all of it would do that.
func (s Space) Excess() (bytes int64, isEnough bool) {
	keep := s.MaxState()
	if s.Level() == Low {
		keep = (s.Available() + s.State - 2*s.Margin) / 4
	}
	keep = min(keep, s.maxCopy())
	return max(s.State-keep, s.State/reclaimShare, minReclaimBytes), keep > 0 && s.State > minReclaimBytes
}

// maxCopy is the largest state that there is room to rewrite.
func (s Space) maxCopy() int64 { return s.Free / 4 * 3 }

// Budget is how many bytes can be written before the disk has to be measured again. A byte takes up
// to four: one in the log, one in the state and two of the reserve. Half of the room is left for
// writes that the measurement has missed.
func (s Space) Budget() int64 { return max(0, s.Free-s.Reserve()) / 8 }

// logLimit is how large the log may get.
func (s Space) logLimit() int64 { return max(minLogBytes, (s.Available()-s.Reserve())/4) }
