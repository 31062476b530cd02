// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// MaxPage bounds the sessions of one page.
	MaxPage = 1000
	// maxPageBytes bounds their values, so that a page fits into a message, and what is
	// read of the state at a time.
	maxPageBytes = 2 << 20
)

// SessionQuery selects sessions of one group.
type SessionQuery struct {
	Group string
	// Prefix of the id.
	Prefix string
	// After is the id that the page begins after.
	After string
	// Limit is the most sessions to return, at most MaxPage; 0: MaxPage.
	Limit int
	// KeysOnly leaves out the values.
	KeysOnly bool
}

// SessionPage is a part of the answer.
type SessionPage struct {
	Sessions []*pb.Session
	// Next is the After of the next page, empty on the last one.
	Next string
	// Revision of the state that the page was read from.
	Revision uint64
}

// SessionGroups returns the sorted names of the groups that have sessions. Such a group need not
// have a record of its own.
func (m *Machine) SessionGroups() []string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Sorted(maps.Keys(m.state.Counts.Sessions))
}

// Sessions returns a page of sessions in order of id. A page may be shorter
// than asked for when values are large. A session that is damaged halts the node.
func (m *Machine) Sessions(q SessionQuery) (SessionPage, error) {
	if q.Limit <= 0 || q.Limit > MaxPage {
		q.Limit = MaxPage
	}
	prefix := state.PairKey(q.Group, q.Prefix)
	from := prefix
	if after := state.PairKey(q.Group, q.After); q.After != "" && after+"\x00" > from {
		from = after + "\x00" // The first key behind it.
	}
	c, err := m.choose(from, prefix, q.Limit+1)
	if err != nil {
		return SessionPage{}, err
	}
	page, err := c.page(q)
	m.haltOn(err)
	return page, err
}

// chosen are sessions as they were at one moment, in order of key. What is only in the file has not
// been read yet.
type chosen struct {
	sessions []chosenSession
	revision uint64
	// tx has the places of the sessions, whatever is written or moved later.
	tx *bolt.Tx
}

type chosenSession struct {
	key string
	// x is nil if the session is in the file.
	x *pb.Session
	place
}

// choose returns the first sessions, at most most, whose keys begin with prefix and are not below
// from. Unless it fails, page must be called. It leaves the reading to that: leases must not wait
// for pages of the file that are not in memory.
func (m *Machine) choose(from, prefix string, most int) (c chosen, err error) {
	m.inOrder(func() {
		err = m.failed
		if err != nil {
			return
		}
		c.tx, err = m.db.Begin(false)
		if err != nil {
			err = fmt.Errorf("read the state file: %w", err)
			return
		}
		c.revision = m.state.Revision
		x := m.index
		x.order.ascend(x, from, func(n uint32) bool {
			key := x.key(n)
			if len(c.sessions) == most || !strings.HasPrefix(key, prefix) {
				return false
			}
			e := x.at(n)
			above, _ := m.sessionAboveFile(e)
			c.sessions = append(c.sessions, chosenSession{key, above, e.place})
			return true
		})
	})
	return c, err
}

// page reads the sessions, as many as q allows, and lets go of the file.
func (c *chosen) page(q SessionQuery) (page SessionPage, err error) {
	defer func() { err = errors.Join(err, c.tx.Rollback()) }()
	page.Revision = c.revision
	bytes := 0
	for _, s := range c.sessions {
		if len(page.Sessions) == q.Limit || bytes >= maxPageBytes {
			page.Next = page.Sessions[len(page.Sessions)-1].GetId()
			break
		}
		x := s.x
		if x == nil {
			if x, err = s.read(c.tx, s.key); err != nil {
				return page, err
			}
		}
		bytes += len(x.GetValue()) // A value that is left out counts too: it was read.
		if q.KeysOnly {
			x = state.Remake(x, nil)
		}
		page.Sessions = append(page.Sessions, x)
	}
	return page, nil
}
