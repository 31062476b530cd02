// SPDX-License-Identifier: Apache-2.0

// Package traffic records what a gate observes: the outcomes of client requests.
package traffic

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Meter belongs to one gate. The zero value is ready, and safe for concurrent use.
type Meter struct {
	// Metrics count the requests of this gate's clients, and of the application gates that report here.
	Metrics Metrics

	mu         sync.Mutex
	unreported map[string]*pb.RequestCounts
	inFlight   map[string]uint64
	recent     map[string]*[60]second
	endings    map[recentEnding]*Recent
	load       atomic.Pointer[func() []*pb.GroupLoad]
	appLoad    atomic.Pointer[func() []*pb.GroupLoad]
}

// SetLoad sets the function that returns the gate's current load.
func (m *Meter) SetLoad(load func() []*pb.GroupLoad) { m.load.Store(&load) }

// Load returns the gate's current load.
func (m *Meter) Load() []*pb.GroupLoad { return callIfSet(m.load.Load()) }

// SetAppLoad sets the function behind AppLoad.
func (m *Meter) SetAppLoad(load func() []*pb.GroupLoad) { m.appLoad.Store(&load) }

// AppLoad returns the load of each application gate that reports to this node.
func (m *Meter) AppLoad() []*pb.GroupLoad { return callIfSet(m.appLoad.Load()) }

func callIfSet(load *func() []*pb.GroupLoad) []*pb.GroupLoad {
	if load == nil {
		return nil
	}
	return (*load)()
}

type second struct {
	unix   int64
	counts pb.RequestCounts
	// firstTokens is the sum of the times to first token of timed requests.
	firstTokens time.Duration
	timed       int64
}

// Count records a finished client request. firstToken is 0 unless it was served inference.
func (m *Meter) Count(group string, outcome *pb.RequestCounts, firstToken time.Duration) {
	now := max(time.Now().Unix(), 0)
	m.mu.Lock()
	defer m.mu.Unlock()
	name := group
	if m.recent == nil {
		m.recent = map[string]*[60]second{}
	} else if m.recent[name] == nil && len(m.recent) >= hastate.MaxGroups || len(name) > hastate.MaxNameBytes {
		// Clients can make up names.
		name = ""
	}
	if m.recent[name] == nil {
		m.recent[name] = new([60]second)
	}
	s := &m.recent[name][now%60]
	if s.unix != now {
		*s = second{unix: now}
	}
	Add(&s.counts, outcome)
	if firstToken > 0 {
		s.firstTokens += firstToken
		s.timed++
	}
	m.keep(group, outcome)
}

// Add records the requests of an application gate. They are not part of LastMinute.
func (m *Meter) Add(group string, counts *pb.RequestCounts) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.keep(group, counts)
}

// keep adds to what Take returns. It needs mu.
func (m *Meter) keep(group string, outcome *pb.RequestCounts) {
	if m.unreported == nil {
		m.unreported = map[string]*pb.RequestCounts{}
	}
	if m.unreported[group] == nil {
		if len(m.unreported) >= hastate.MaxGroups || len(group) > hastate.MaxNameBytes { // clients can make up names
			return
		}
		m.unreported[group] = &pb.RequestCounts{}
	}
	Add(m.unreported[group], outcome)
}

// Begin counts a client request as in flight until End.
func (m *Meter) Begin(group string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.inFlight == nil {
		m.inFlight = map[string]uint64{}
	}
	m.inFlight[group]++
}

// End must follow each Begin.
func (m *Meter) End(group string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.inFlight[group]--
	if m.inFlight[group] == 0 {
		delete(m.inFlight, group)
	}
}

// InFlight returns the number of running requests, by group.
func (m *Meter) InFlight() map[string]uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.inFlight)
}

// Take returns the counts since its last call, by group.
func (m *Meter) Take() map[string]*pb.RequestCounts {
	m.mu.Lock()
	defer m.mu.Unlock()
	counts := m.unreported
	m.unreported = nil
	return counts
}

// LastMinute sums the recent requests, and adds the current load.
func (m *Meter) LastMinute() *pb.GateTraffic {
	now := time.Now().Unix()
	all := &second{}
	t := &pb.GateTraffic{Requests: &all.counts, ByGroup: map[string]*pb.GroupTraffic{}}
	t.Groups = m.Load()
	m.mu.Lock()
	defer m.mu.Unlock()
	for group, seconds := range m.recent {
		sum := &second{}
		for i := range seconds {
			if s := &seconds[i]; s.unix <= now && now-s.unix < int64(len(seconds)) {
				sum.add(s)
			}
		}
		all.add(sum)
		if proto.Size(&sum.counts) == 0 {
			delete(m.recent, group)
		} else if utf8.ValidString(group) {
			t.ByGroup[group] = &pb.GroupTraffic{Requests: &sum.counts, FirstTokenMs: sum.meanFirstToken()}
		}
	}
	t.FirstTokenMs = all.meanFirstToken()
	m.addEndings(t)
	return t
}

func (s *second) add(more *second) {
	Add(&s.counts, &more.counts)
	s.firstTokens += more.firstTokens
	s.timed += more.timed
}

// meanFirstToken is in milliseconds, and 0 without timed requests.
func (s *second) meanFirstToken() uint64 {
	if s.timed == 0 {
		return 0
	}
	return max(1, clock.Millis(s.firstTokens/time.Duration(s.timed)))
}

// Add adds more to sum.
func Add(sum, more *pb.RequestCounts) {
	sum.Served += more.GetServed()
	sum.Saved += more.GetSaved()
	sum.Failed += more.GetFailed()
	sum.ServerErrors += more.GetServerErrors()
}
