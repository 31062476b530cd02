// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
)

// An archive for which there is no room is refused long before it has filled the disk.
func TestSpacious(t *testing.T) {
	full := errors.New("no room")
	s := &spacious{to: io.Discard, room: func(size int64) error {
		if size > 3*lookEvery {
			return full
		}
		return nil
	}}
	archive := io.LimitReader(endless{}, 100*lookEvery)
	if _, err := io.Copy(s, archive); !errors.Is(err, full) || s.stored > 5*lookEvery {
		t.Errorf("%d MiB were stored: %v", s.stored>>20, err)
	}
	s = &spacious{to: io.Discard, room: func(int64) error { return nil }}
	if n, err := io.Copy(s, bytes.NewReader(make([]byte, 3*lookEvery))); n != 3*lookEvery || err != nil {
		t.Errorf("%d bytes, %v", n, err)
	}
}

// Who is told that nothing was done sends the archive again, or believes that the old state stays.
func TestNotRestored(t *testing.T) {
	a := &Archives{NotLeader: func() error { return &hastate.NotLeaderError{} }}
	archive := &begun{Reader: endless{}}
	err := a.notRestored(raft.ErrNotLeader, archive.read.Load())
	if !errors.Is(err, hastate.ErrNoLeader) && !errors.Is(err, hastate.ErrNotLeader) {
		t.Errorf("before Raft has read it: %v", err)
	}
	if _, err := archive.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	if err := a.notRestored(raft.ErrNotLeader, archive.read.Load()); !errors.Is(err, hastate.ErrOutcomeUnknown) {
		t.Errorf("after that: %v", err)
	}
}

type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }
