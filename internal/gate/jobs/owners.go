// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"crypto/sha256"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/tasks"
)

const (
	// FileName is that of the current generation of records. The previous one has the suffix ".old".
	FileName = "job-owners"
	// generation is how many records a file takes. So at least that many of the latest jobs keep their
	// owner.
	generation = 1 << 16
	// digestBytes is the size of a digest. A record is that of a job, and then that of its owner.
	digestBytes = 16
	recordBytes = 2 * digestBytes
)

type digest [digestBytes]byte

func digestOf(parts ...string) digest {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\n")))
	return digest(sum[:digestBytes])
}

// Owners has the owner of each job at a node's servers. A server outlives a reload of its node, so the
// records are also appended to a file. That is not synced: a crash of the host ends the jobs too.
type Owners struct {
	// path is empty if there is no file.
	path string
	log  *slog.Logger

	// mu guards the fields below. It is held while the files are used.
	mu       tasks.IOMutex
	current  map[digest]digest
	previous map[digest]digest
	// records counts those of the current generation.
	records int
	// loaded is the size of the file when it was last read or written, or -1.
	loaded int64
}

// New returns the owners whose file is in dir. If that is empty, they are only in memory. It does no
// I/O.
func New(dir string, log *slog.Logger) *Owners {
	o := &Owners{log: log, current: map[digest]digest{}, previous: map[digest]digest{}, loaded: -1}
	if dir != "" {
		o.path = filepath.Join(dir, FileName)
	}
	return o
}

// isOthers reports whether a job is known to have another owner.
func (o *Owners) isOthers(group, id, name string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.load()

	job := digestOf(group, id)
	owner, known := o.current[job]
	if !known {
		owner, known = o.previous[job]
	}
	return known && owner != digestOf(name)
}

// note records the owner of a job. A server that has restarted may use an ID again.
func (o *Owners) note(group, id, name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.load()

	var err error
	if o.records >= generation {
		err = o.rotate()
	}
	job := digestOf(group, id)
	owner := digestOf(name)
	o.current[job] = owner
	o.records++
	if err := errors.Join(err, o.write(slices.Concat(job[:], owner[:]))); err != nil {
		o.log.Warn("cannot save the owner of a job, so it is known only until this node restarts", "error", err)
	}
}

// rotate begins a generation, and forgets the one before the last.
func (o *Owners) rotate() error {
	o.previous = o.current
	o.current = map[digest]digest{}
	o.records = 0
	if o.path == "" {
		return nil
	}
	o.loaded = 0
	return os.Rename(o.path, o.path+".old")
}

// write appends a record to the file.
func (o *Owners) write(record []byte) error {
	if o.path == "" {
		return nil
	}
	file, err := os.OpenFile(o.path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	n, err := file.Write(record)
	o.loaded = max(o.loaded, 0) + int64(n)
	return errors.Join(err, file.Close())
}

// load reads the files if they have changed. During a reload, two processes write to them.
func (o *Owners) load() {
	info, err := os.Stat(o.path)
	if err != nil || info.Size() == o.loaded {
		return
	}
	o.read(o.path+".old", o.previous)
	o.records = o.read(o.path, o.current)
	o.loaded = info.Size()
}

// read adds the records of a file to a generation, and returns their number.
func (o *Owners) read(path string, owners map[digest]digest) int {
	data, err := os.ReadFile(path) //nolint:gosec // it is in the data directory
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		o.log.Warn("cannot read the owners of jobs", "error", err)
	}
	for record := range slices.Chunk(data, recordBytes) {
		if len(record) == recordBytes {
			owners[digest(record[:digestBytes])] = digest(record[digestBytes:])
		}
	}
	return len(data) / recordBytes
}
