// SPDX-License-Identifier: Apache-2.0

package divergence

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/storage/datadir"
)

// markFile exists in the data directory of a diverged node.
const markFile = "diverged.json"

// record is the content of markFile.
type record struct {
	Evidence string `json:"evidence"`
	// Reset makes the next start give up the data.
	Reset *datadir.Reset `json:"reset,omitempty"`
}

// readRecord returns nil if the node has not diverged.
func readRecord(dataDir string) (*record, error) {
	path := filepath.Join(dataDir, markFile)
	if !fsutil.IsFile(path) {
		return nil, nil
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var r record
	if err := json.Unmarshal(content, &r); err != nil {
		// The file's existence is what counts.
		return &record{Evidence: fmt.Sprintf("%s says so, but cannot be parsed: %v", path, err)}, nil
	}
	return &r, nil
}

// FinishReset gives up the data of a node that a repair has reset. Call it before the data
// directory is opened. After a crash, the next call continues.
func FinishReset(dataDir string, log *slog.Logger) error {
	r, err := readRecord(dataDir)
	if err != nil || r == nil || r.Reset == nil {
		return err
	}
	if err := r.Reset.Run(dataDir); err != nil {
		return fmt.Errorf("set the diverged data aside: %w", err)
	}
	if err := os.Remove(filepath.Join(dataDir, markFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	log.Warn("gave up the diverged data: joining the cluster again", "kept", !r.Reset.Discard)
	return fsutil.SyncDir(dataDir)
}

// Mark knows whether this node has diverged.
type Mark struct {
	dir    *datadir.Dir
	nodeID string
	log    *slog.Logger
	// stop takes the node out of Raft.
	stop func(error)

	evidence atomic.Pointer[string]
	// saving is held while markFile is written.
	saving tasks.IOMutex
}

// OpenMark reads the mark of a data directory. stop is called once when the node is found to have
// diverged, at once if that was before this start.
func OpenMark(dir *datadir.Dir, nodeID string, log *slog.Logger, stop func(error)) (*Mark, error) {
	m := &Mark{dir: dir, nodeID: nodeID, log: log, stop: stop}
	r, err := readRecord(dir.Path())
	if r != nil {
		m.withdraw(r.Evidence)
	}
	return m, err
}

// Set records that this node has diverged. Only the first call counts.
func (m *Mark) Set(evidence string) {
	if !m.withdraw(evidence) {
		return
	}
	if err := m.save(nil); err != nil {
		m.log.Error("cannot record the divergence: after a restart, it must be found again", "error", err)
	}
}

func (m *Mark) withdraw(evidence string) (first bool) {
	if !m.evidence.CompareAndSwap(nil, &evidence) {
		return false
	}
	m.stop(m.Err())
	m.dir.State.Withhold(m.Err())
	m.log.Error("the state has diverged: this node stops voting and serving the store, and keeps its data; "+
		"its gate and model servers keep running",
		"evidence", evidence,
		"fix", m.fix())
	return true
}

func (m *Mark) save(reset *datadir.Reset) error {
	m.saving.Lock()
	defer m.saving.Unlock()
	content, err := json.Marshal(record{Evidence: *m.evidence.Load(), Reset: reset})
	if err != nil {
		return err
	}
	return fsutil.WriteFile(m.dir.File(markFile), append(content, '\n'))
}

// Err wraps fsm.ErrDiverged if this node has diverged, and is nil otherwise.
func (m *Mark) Err() error {
	if evidence := m.evidence.Load(); evidence != nil {
		return fmt.Errorf("%w: %s", fsm.ErrDiverged, *evidence)
	}
	return nil
}

func (m *Mark) fix() string { return fmt.Sprintf("run 'hactl member repair %s'", m.nodeID) }

// Problems has one if this node has diverged.
func (m *Mark) Problems() []problem.Problem {
	evidence := m.evidence.Load()
	if evidence == nil {
		return nil
	}
	return []problem.Problem{
		problem.New(problem.StateDiverged, problem.Subject{},
			"%v (%s), so it does not vote or serve the store", fsm.ErrDiverged, *evidence).Fix("%s", m.fix()),
	}
}
