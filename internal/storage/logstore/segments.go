// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"fmt"
	"math"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/storage/seglog"
)

// segments is the backend of package seglog.
type segments struct{ log *seglog.Log }

func openSegments(opts Options, refuse func(error)) (backend, error) {
	log, err := seglog.Open(seglog.Options{
		Dir:          opts.Path,
		SegmentBytes: opts.SegmentBytes,
		AtOnce:       opts.AtOnce,
		Damaged:      refuse,
		Retry:        opts.Retry,
		Logger:       opts.Logger,
	})
	switch {
	case errors.Is(err, seglog.ErrDamaged):
		return nil, damaged(opts.Path, err)
	case errors.Is(err, seglog.ErrLocked):
		return nil, inUse(opts.Path)
	case err != nil:
		return nil, fmt.Errorf("open log: %w", err)
	}
	return &segments{log}, nil
}

func (s *segments) stored() seglog.IndexSet                { return s.log.Stored() }
func (s *segments) bytes() (int64, error)                  { return s.log.Bytes(), nil }
func (s *segments) store(logs []*raft.Log) error           { return s.log.Store(logs) }
func (s *segments) remove(first, last uint64) error        { return s.log.Delete(first, last) }
func (s *segments) read(index uint64, out *raft.Log) error { return s.log.Entry(index, out) }
func (s *segments) kind(index uint64) (uint64, raft.LogType, error) {
	return s.log.Kind(index)
}
func (s *segments) close() error { return s.log.Close() }

// chunk: one record removes any number of entries.
func (s *segments) chunk() uint64 { return math.MaxUint64 }

func (s *segments) set(values []stableValue) error {
	names := make([]string, len(values))
	data := make([][]byte, len(values))
	for i, v := range values {
		if len(v.key) > seglog.MaxValueBytes || len(v.value) > seglog.MaxValueBytes {
			return fmt.Errorf("%w: a stable value has %d bytes, the limit is %d",
				hastate.ErrInvalid, len(v.value), seglog.MaxValueBytes)
		}
		names[i] = string(v.key)
		data[i] = v.value
	}
	return s.log.SetValues(names, data)
}

func (s *segments) get(key []byte) ([]byte, error) {
	v, ok := s.log.Value(string(key))
	if !ok {
		return nil, errNoValue
	}
	return v, nil
}
