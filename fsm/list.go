// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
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
	// maxScan bounds the entries of the index that are looked at while nothing can be applied.
	maxScan = 8192
)

// SessionQuery selects sessions of one group.
type SessionQuery struct {
	Group string
	// Prefix of the id.
	Prefix string
	// Labels selects the sessions that have all of them. A page may then be empty although more
	// follow.
	Labels map[string]string
	// After is the id that the page begins after.
	After string
	// Limit is the most sessions to return, at most MaxPage; 0: MaxPage.
	Limit int
	// KeysOnly leaves out the values.
	KeysOnly bool
	// IDsOnly leaves out all but the group and the id. Without Labels, no session is read for it.
	IDsOnly bool
}

// SessionPage is a part of the answer.
type SessionPage struct {
	Sessions []*pb.Session
	// Bytes is their state.SessionBytes, with all that was left out.
	Bytes uint64
	// Next is the After of the next page, empty on the last one.
	Next string
	// Revision of the state that the page was read from.
	Revision uint64
}

// Sessions returns a page of sessions in order of id. A page may be shorter
// than asked for when values are large. A session that is damaged halts the node.
func (m *Machine) Sessions(q SessionQuery) (SessionPage, error) {
	if q.Limit <= 0 || q.Limit > MaxPage {
		q.Limit = MaxPage
	}
	c, err := m.choose(q)
	if err != nil {
		return SessionPage{}, err
	}
	page, err := c.page(q)
	m.haltOn(err)
	m.learnLabels(c.index, c.learned)
	return page, err
}

// scan offers take the entries that may match a query, in order, until it refuses one or maxScan
// were looked at. It returns the After to go on with, empty at the end. The index is arranged.
func (x *index) scan(q SessionQuery, take func(n uint32, e *entry) bool) (next string) {
	prefix := state.PairKey(q.Group, q.Prefix)
	from := prefix
	if after := state.PairKey(q.Group, q.After); q.After != "" && after+"\x00" > from {
		from = after + "\x00" // The first key behind it.
	}
	wanted := x.filterOf(q.Labels)
	scanned := 0
	var last string
	x.order.ascend(x, from, func(n uint32) bool {
		key := x.key(n)
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		e := x.at(n)
		if scanned == maxScan || e.labels.mayHave(wanted) && !take(n, e) {
			next = idOf(last)
			return false
		}
		scanned++
		last = key
		return true
	})
	return next
}

// idOf is the id in the key of a session.
func idOf(key string) string {
	_, id, _ := strings.Cut(key, "\x00")
	return strings.Clone(id) // the key is part of a large chunk of names
}

// chosen are sessions as they were at one moment, in order of key. What is only in the file has not
// been read yet.
type chosen struct {
	index    *index
	sessions []chosenSession
	// next is the After of what follows them.
	next     string
	revision uint64
	// tx has the places of the sessions, whatever is written or moved later.
	tx *bolt.Tx
	// block is the one that was read last, and number its number. Neighbors are often in one block.
	block  fileBlock
	number uint64
	// learned are the labels that were read and that the index lacks.
	learned []readLabels
}

type chosenSession struct {
	n   uint32
	key string
	// x is nil if the session is in the file.
	x *pb.Session
	place
	size   uint32
	labels labelFilter
}

// choose returns the first sessions that may match a query. Unless it fails, page must be called.
// It leaves the reading to that: leases must not wait for pages of the file that are not in memory.
func (m *Machine) choose(q SessionQuery) (c chosen, err error) {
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
		c.index = m.index
		c.revision = m.state.Revision
		most := q.Limit
		if len(q.Labels) > 0 {
			most = MaxPage // some may not match
		}
		c.next = m.index.scan(q, func(n uint32, e *entry) bool {
			if len(c.sessions) == most {
				return false
			}
			above, _ := m.sessionAboveFile(e)
			c.sessions = append(c.sessions, chosenSession{n, m.index.key(n), above, e.place, e.size, e.labels})
			return true
		})
	})
	return c, err
}

// page reads the sessions, as many as q allows, and lets go of the file.
func (c *chosen) page(q SessionQuery) (page SessionPage, err error) {
	defer func() { err = errors.Join(err, c.tx.Rollback()) }()
	page.Revision = c.revision
	page.Next = c.next
	bytes := 0
	for i, s := range c.sessions {
		if len(page.Sessions) == q.Limit || bytes >= maxPageBytes {
			page.Next = idOf(c.sessions[i-1].key)
			break
		}
		x := s.x
		if x == nil && (!q.IDsOnly || len(q.Labels) > 0) {
			if x, err = c.read(s); err != nil {
				return page, err
			}
			if len(q.Labels) > 0 && s.labels == unreadLabels {
				c.learned = append(c.learned, readLabels{s.n, x.GetRevision(), c.index.filterOf(x.GetLabels())})
			}
		}
		bytes += len(x.GetValue()) // A value that is left out counts too: it was read.
		switch {
		case !state.HasLabels(x.GetLabels(), q.Labels):
			continue
		case q.IDsOnly:
			x = &pb.Session{Group: q.Group, Id: idOf(s.key)}
		case q.KeysOnly:
			x = state.Remake(x, nil)
		}
		page.Sessions = append(page.Sessions, x)
		page.Bytes += uint64(s.size)
	}
	return page, nil
}

// read reads a session from the file.
func (c *chosen) read(s chosenSession) (x *pb.Session, err error) {
	err = faultless(func() (err error) {
		if s.block != c.number {
			c.number = s.block
			c.block.number = numberBytes(s.block)
			c.block.value = c.tx.Bucket(bucketNames[state.TableSessions]).Get(c.block.number)
		}
		x, err = s.readFrom(c.block.number, c.block.value, s.key)
		return err
	})
	return x, err
}
