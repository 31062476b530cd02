// SPDX-License-Identifier: Apache-2.0

// Package clientlimit limits the request rate and concurrency of each client of an HTTP server, and
// its share of a queue.
package clientlimit

import (
	"cmp"
	"container/list"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/reload"
)

// maxIdle is how many clients without a request in progress a table remembers.
const maxIdle = 1 << 16

// Config are the limits of each client. Zero fields set no limit.
type Config struct {
	// Key identifies a client: address (the default), api-key or header:NAME.
	Key string
	// Rate is a count per period, such as 100/s. Burst defaults to that count.
	Rate  string
	Burst int
	// Concurrent limits the requests in progress.
	Concurrent int
	// Trusted are the proxies whose X-Forwarded-For identifies the client.
	Trusted []netip.Prefix
}

// Table tracks clients. It is safe for concurrent use.
type Table struct {
	cfg   Config
	name  func(*http.Request) string
	limit rate.Limit
	// sharedAs is empty, or the name under which the node's other processes count the same client.
	sharedAs string
	// ceiling is the result of Ceiling, or nil before the first call.
	ceiling     *Table
	ceilingOnce sync.Once

	// mu guards all below, and the running and idle fields of clients.
	mu      sync.Mutex
	clients map[id]*Client
	// idle are the clients without a request in progress, least recently used first.
	idle list.List
}

// Client is a client with a request in progress.
type Client struct {
	table   *Table
	id      id
	bucket  *rate.Limiter // nil without a rate
	running int
	idle    *list.Element
	queued  atomic.Int64
	// shared publishes running to the node's other processes. It may be nil.
	shared *reload.SharedCounts
}

// ID returns a comparable value that is the same for all of the client's requests.
func (c *Client) ID() any { return c.id }

// Refusal is why a request was not admitted.
type Refusal struct {
	// Limit is rate or concurrent.
	Limit      string
	Reason     string
	RetryAfter time.Duration
}

// New validates cfg and returns an empty table.
func New(cfg Config) (*Table, error) {
	name, err := parseKey(cfg.Key)
	t := &Table{cfg: cfg, name: name, clients: map[id]*Client{}}
	switch {
	case err != nil:
		return nil, err
	case cfg.Burst < 0 || cfg.Concurrent < 0:
		return nil, errors.New("burst and concurrent must not be negative: omit them for no limit")
	case cfg.Rate == "" && cfg.Burst > 0:
		return nil, errors.New("a burst needs a rate, such as 100/s")
	case cfg.Rate == "":
		return t, nil
	}
	count, period, err := input.Rate(cfg.Rate)
	if err != nil {
		return nil, err
	}
	t.limit = rate.Limit(float64(count) / period.Seconds())
	t.cfg.Burst = cmp.Or(cfg.Burst, count)
	return t, nil
}

// NewShared is New for a table in which all requests are one client's. Its concurrency includes the
// requests that the node's other processes have under that name.
func NewShared(name string, cfg Config) (*Table, error) {
	t, err := New(cfg)
	if err == nil {
		t.name = func(*http.Request) string { return "all" }
		t.sharedAs = name
	}
	return t, err
}

// CeilingFactor is how much more a Ceiling allows. It covers all the attempts that one request may
// need, with the requests that prepare them.
const CeilingFactor = 16

// Ceiling returns a table with counts of its own, and CeilingFactor times the limits. It is for
// requests that an untrusted sender claims to have counted.
func (t *Table) Ceiling() *Table {
	t.ceilingOnce.Do(func() {
		const largest = math.MaxInt / CeilingFactor
		cfg := t.cfg
		cfg.Burst = min(cfg.Burst, largest) * CeilingFactor
		cfg.Concurrent = min(cfg.Concurrent, largest) * CeilingFactor
		t.ceiling = &Table{cfg: cfg, name: t.name, limit: t.limit * CeilingFactor, clients: map[id]*Client{}}
	})
	return t.ceiling
}

// Admit counts a request against its client's limits. Unless it is refused, the caller must call
// Client.Done when the request ends. A refused request uses none of the client's rate.
func (t *Table) Admit(r *http.Request, now time.Time) (*Client, *Refusal) {
	return t.admit(r, now, true)
}

// AdmitUnrated is Admit for a request that the rate does not apply to.
func (t *Table) AdmitUnrated(r *http.Request) (*Client, *Refusal) {
	return t.admit(r, time.Time{}, false)
}

func (t *Table) admit(r *http.Request, now time.Time, rated bool) (*Client, *Refusal) {
	key := t.identify(r)
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.clients[key]
	if c == nil {
		c = &Client{table: t, id: key}
		if t.limit > 0 {
			c.bucket = rate.NewLimiter(t.limit, t.cfg.Burst)
		}
		if t.sharedAs != "" && t.cfg.Concurrent > 0 {
			c.shared = reload.CountsFromContext(r.Context())
		}
		t.clients[key] = c
	}
	if t.cfg.Concurrent > 0 && c.running+c.shared.Others(t.sharedAs) >= t.cfg.Concurrent {
		return nil, &Refusal{
			"concurrent",
			fmt.Sprintf("this client has reached its limit of concurrent requests (%d)", t.cfg.Concurrent),
			time.Second,
		}
	}
	if rated && c.bucket != nil && !c.bucket.AllowN(now, 1) {
		if c.idle != nil {
			t.idle.MoveToBack(c.idle) // eviction would refill its bucket
		}
		wait := time.Duration((1 - c.bucket.TokensAt(now)) / float64(t.limit) * float64(time.Second))
		return nil, &Refusal{"rate", "this client exceeded the rate limit of " + t.cfg.Rate, wait}
	}
	c.running++
	c.shared.Set(t.sharedAs, c.running)
	if c.idle != nil {
		t.idle.Remove(c.idle)
		c.idle = nil
	}
	return c, nil
}

// Len returns the number of clients in the table.
func (t *Table) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.clients)
}

// Done ends a request that Admit counted.
func (c *Client) Done() {
	t := c.table
	t.mu.Lock()
	defer t.mu.Unlock()
	c.running--
	c.shared.Set(t.sharedAs, c.running)
	switch {
	case c.running > 0:
	case c.bucket == nil:
		delete(t.clients, c.id)
	default:
		c.idle = t.idle.PushBack(c)
		if t.idle.Len() > maxIdle {
			delete(t.clients, t.idle.Remove(t.idle.Front()).(*Client).id)
		}
	}
}

// Refund gives back the rate that Admit has used.
func (c *Client) Refund() {
	if c.bucket != nil {
		c.bucket.AllowN(time.Now(), -1)
	}
}

// Running returns the number of the client's requests in progress.
func (c *Client) Running() int {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	return c.running
}

// Enqueue takes a place in a shared queue that has free places left, unless the client already has
// that many. So one client gets at most half of the queue, and each of n greedy clients about
// 1/(n+1). If it reports true, the caller must call Dequeue.
func (c *Client) Enqueue(free int64) bool {
	if c.queued.Add(1) > free {
		c.Dequeue()
		return false
	}
	return true
}

// Dequeue returns the place that Enqueue took.
func (c *Client) Dequeue() { c.queued.Add(-1) }
