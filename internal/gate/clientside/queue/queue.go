// SPDX-License-Identifier: Apache-2.0

// Package queue holds a pool's requests while all servers are full, and decides whose turn it is.
// Clients get equal shares (fair.go), and each orders its own requests by priority (priority.go).
// dispatch.go gives out the slots, within the servers' windows (window.go).
//
// Each gate has its own queue, and the servers' gates share their capacity between them: see
// balance.Report.BelowShare.
package queue

import (
	"sync"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
)

// Config is what a Queue needs to know about its pool.
type Config struct {
	// Node is this gate's node.
	Node string
	// Limit is how many requests may wait.
	Limit int
	// RoundTrip returns the network's delay to a node and back.
	RoundTrip func(node string) time.Duration
	// ReportInterval is the time between two reports of a server.
	ReportInterval time.Duration
}

// Queue holds a pool's requests while all servers are full, and counts the slots of those that run.
type Queue struct {
	cfg Config

	// mu guards the fields below.
	mu      sync.Mutex
	waiting fairQueue[*Ticket]
	// sent counts this gate's requests at each node, from the moment that they are given a slot.
	sent map[string]int
	// slots counts the same requests by their standing.
	slots map[Standing]int
	// byClient counts them by their client.
	byClient map[any]int
	// pace is the recent rate of this gate's responses from each node.
	pace map[string]balance.Rate
	// clients tracks whether several clients of this gate compete for the pool.
	clients balance.Clients
}

// New returns an empty queue.
func New(cfg Config) *Queue {
	byClient := map[any]int{}
	return &Queue{
		cfg:      cfg,
		sent:     map[string]int{},
		slots:    map[Standing]int{},
		byClient: byClient,
		pace:     map[string]balance.Rate{},
		waiting: fairQueue[*Ticket]{
			Rank: func(t *Ticket) int64 { return t.rank },
			// Requests that have waited for the same event, such as their key's name, come in any order.
			Arrival: func(t *Ticket) time.Time { return t.Began },
			Load:    func(client any) int { return byClient[client] },
		},
	}
}

// Request says where a waiting request may run. Any goroutine may call its methods, with the queue's
// lock held: see Queue.Change. Both may modify the slice.
type Request interface {
	// Usable returns those of the servers that may get the request.
	Usable(servers []balance.Server) []balance.Server
	// Best returns the one that it prefers among those that are open, or false if none may get it.
	Best(servers []balance.Server, open func(balance.Server) bool) (balance.Server, bool)
}

// Ticket is a request in the queue.
type Ticket struct {
	Request Request
	Standing
	// Began is when the request reached the gate.
	Began time.Time
	// Home is a conversation's first choice, which may have its prompt cached. It is empty for other
	// requests, which gain nothing by waiting for a certain server.
	Home string
	// Granted receives the request's slot, or the zero value if it must choose again. It is closed if
	// the queue drops the request. It needs a buffer of one.
	Granted chan Grant
}

// Grant is the slot that a waiting request has been given.
type Grant struct {
	Server balance.Server
	// Clients is how many clients were waiting.
	Clients int
}

// Len returns the number of waiting requests.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting.Len()
}

// Push adds a ticket. An urgent ticket goes first, and is never refused. Any other makes a full queue
// drop the last ticket of the client with the most, which may be this one.
func (q *Queue) Push(ticket *Ticket, urgent bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if urgent {
		q.waiting.PushUrgent(ticket)
		return
	}
	dropped, full := q.waiting.Push(ticket.client, ticket, q.cfg.Limit)
	if full {
		close(dropped.Granted)
	}
}

// Remove takes a ticket out of the queue. It reports false if the ticket was granted or dropped.
func (q *Queue) Remove(ticket *Ticket) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting.Remove(ticket)
}

// Change runs a function that changes what a waiting Request returns.
func (q *Queue) Change(change func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	change()
}

// Take gives a request a slot at a node without a ticket. It reports false if others are waiting.
func (q *Queue) Take(node string, owner Standing) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting.Len() > 0 {
		return false
	}
	q.count(node, owner, 1)
	return true
}

// Release frees a slot that was taken or granted, and reports whether requests are waiting.
// responded is set if the server has responded to the request.
func (q *Queue) Release(node string, owner Standing, responded bool) (anyWaiting bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.count(node, owner, -1)
	if responded {
		q.pace[node] = q.pace[node].Add(time.Now())
	}
	return q.waiting.Len() > 0
}

// count changes the number of slots that a client has at a node. The caller holds mu.
func (q *Queue) count(node string, owner Standing, change int) {
	addCount(q.sent, node, change)
	addCount(q.slots, owner, change)
	addCount(q.byClient, owner.client, change)
}

// addCount changes an entry, and removes it at 0.
func addCount[K comparable](counts map[K]int, key K, change int) {
	counts[key] += change
	if counts[key] == 0 {
		delete(counts, key)
	}
}
