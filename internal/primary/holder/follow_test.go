// SPDX-License-Identifier: Apache-2.0

package holder_test

import (
	"errors"
	"sync"
	"testing"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/holder/leaselog"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// hangingState is a state whose lock can be held, as by an entry that is read from a
// disk that hangs.
type hangingState struct {
	*leaselog.Log
	mu sync.RWMutex
}

func (s *hangingState) Group(name string) (*pb.Group, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.Log.Group(name)
}

func (s *hangingState) Instances(group string) []*pb.Instance {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.Log.Instances(group)
}

// TestHolderFencesWhileTheStateHangs: the end of a lease needs nothing that may wait for
// a disk (bug 38).
func TestHolderFencesWhileTheStateHangs(t *testing.T) {
	t.Parallel()
	l := leaselog.NewLog(clock.Boot{})
	state := &hangingState{Log: l}
	s := newStand(t, slow(), l, nil, func(c *holder.Config) { c.State, c.Kill = state, nil })
	s.grant(7)
	s.phase(serving)
	state.mu.Lock()
	defer s.stop() // after the unlock
	defer state.mu.Unlock()
	s.log.Cut("n1", true) // no renewal commits any more
	wait.Until(t, patience, func() error {
		if p := s.server.Promoted(); p != 0 {
			return errors.New("the server still serves")
		}
		return nil
	})
}
