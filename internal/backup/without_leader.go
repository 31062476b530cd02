// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/storage/datadir"
)

// hasMore reports whether the log of this node has entries that are not in its state, and nobody
// has been there for some time who could say which of them count: after a power cut of all hosts
// the state lacks what was written in the last seconds, until a majority is back.
func (a *Archives) hasMore() bool {
	_, leader := a.Raft.LeaderWithID()
	applied, _ := a.Dir.State.Applied()
	return leader == "" && time.Since(a.Raft.LastContact()) > a.LeaderlessAfter && a.Raft.LastIndex() > applied
}

// survivor returns a copy of the state with all that the log has. Some of that may never have been
// acknowledged; but what was is in the log of one of the nodes that are left, if it is anywhere.
// end must be called. restoring is held until then.
func (a *Archives) survivor() (m *fsm.Machine, end func() error, err error) {
	path := a.Dir.File(datadir.RecoveryFile)
	end = func() error { return os.Remove(path) }
	if err := a.copyState(path); err != nil {
		return nil, nil, errors.Join(err, end())
	}
	halted := func(error) {} // Apply returns it
	if m, err = fsm.Open(fsm.Options{Path: path, Clock: a.Clock, Logger: a.Logger, Halt: halted}); err != nil {
		return nil, nil, errors.Join(err, end())
	}
	end = func() error { return errors.Join(m.Close(), os.Remove(path)) }
	if err := a.applyRest(m); err != nil {
		return nil, nil, errors.Join(fmt.Errorf("apply the rest of the log to a copy of the state: %w", err), end())
	}
	return m, end, nil
}

func (a *Archives) copyState(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("copy the state: %w", err)
	}
	s, err := a.Dir.State.BeginStream()
	if err != nil {
		return errors.Join(err, f.Close())
	}
	if err = a.Dir.Room(2 * s.Size); err == nil { // it grows by what is applied
		_, err = s.WriteTo(f)
	}
	return errors.Join(err, s.Close(), f.Close())
}

// applyRest applies what the log has behind a state.
func (a *Archives) applyRest(m *fsm.Machine) error {
	next, term := m.Applied()
	for {
		next++
		var entry raft.Log
		err := a.Dir.Log.GetLog(next, &entry)
		// What a snapshot has left in the log.
		if errors.Is(err, raft.ErrLogNotFound) || err == nil && entry.Term < term {
			return nil
		}
		if err != nil {
			return err
		}
		term = entry.Term
		if entry.Type != raft.LogCommand && entry.Type != raft.LogConfiguration {
			continue
		}
		if err, failed := m.Apply(&entry).(error); failed {
			return err
		}
	}
}
