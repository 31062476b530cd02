// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The state has an age: the sum of what leaders have measured. It only ever lags
// behind the time that has passed, stands still while nobody leads, and outlives
// them all, which none of their clocks does. Records say how old the state was when
// they were last written.
const (
	// AgeStepMillis is the most that one Age adds.
	AgeStepMillis = 10_000
	// evictMillis is how long a writer has been idle before it may have to make room
	// for another one: longer than anybody waits for an answer.
	evictMillis = 5 * 60_000
)

// IdleMillis is a lower bound of how long ago something was written. The step that
// was under way then may have begun before the write, so it does not count.
func IdleMillis(age, written uint64) uint64 {
	if age < written+AgeStepMillis {
		return 0
	}
	return age - written - AgeStepMillis
}

func (s *State) moveAge(c *pb.Age) *pb.Result {
	if c.GetAddMs() > AgeStepMillis {
		return overLimit("milliseconds of a step of the age", AgeStepMillis, c.GetAddMs())
	}
	if c.GetIfMs() != s.Age {
		return conflict("age", s.Revision, "the age is another one")
	}
	s.Age += c.GetAddMs()
	s.Aged = true
	return ok()
}

// idler is a writer that may make room, as long as it was not used again.
type idler struct{ number, used uint64 }

// idlers are the writers that may make room, as they were when somebody last looked
// through all of them. Looking again is of no use before the state is as old as again:
// so a flood of new writers costs one look in each step of the age. The answer is that
// of a look each time, and thereby the same on nodes that have looked at other times.
type idlers struct {
	list  []idler // The one that has been idle for longest is first.
	again uint64
}

// makeRoom forgets the writer that has been idle for longest if there are too many.
func (s *State) makeRoom(e Env) *pb.Result {
	n := len(s.Clients)
	if n < hastate.MaxClients {
		return nil
	}
	for len(s.idlers.list) > 0 || s.Age >= s.idlers.again {
		if len(s.idlers.list) == 0 {
			s.findIdlers() // It puts again above the age.
			continue
		}
		it := s.idlers.list[0]
		s.idlers.list = s.idlers.list[1:]
		if w := s.Clients[it.number]; w != nil && w.UsedAge == it.used {
			s.forget(e, w)
			return nil
		}
	}
	return overLimit("clients", hastate.MaxClients, uint64(n)+1)
}

func (s *State) findIdlers() {
	found := idlers{again: s.Age + AgeStepMillis + evictMillis}
	for n, w := range s.Clients {
		if IdleMillis(s.Age, w.UsedAge) >= evictMillis {
			found.list = append(found.list, idler{n, w.UsedAge})
		} else {
			found.again = min(found.again, w.UsedAge+AgeStepMillis+evictMillis)
		}
	}
	slices.SortFunc(found.list, func(a, b idler) int {
		if a.used < b.used || a.used == b.used && a.number < b.number {
			return -1
		}
		return 1
	})
	s.idlers = found
}
