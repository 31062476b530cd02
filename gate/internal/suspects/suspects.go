// SPDX-License-Identifier: Apache-2.0

// Package suspects remembers the requests that were running when model servers crashed. A request is
// known by a digest, so nothing of its content is kept.
package suspects

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// TTL is how long a record lasts after its last crash.
	TTL = 10 * time.Minute
	// maxRecords bounds a Table.
	maxRecords = 4096
)

// Level is how much speaks against a request.
type Level int

const (
	// Clear requests were on at most one server when it crashed.
	Clear Level = iota
	// Suspect requests were on two. Any request that ran beside the cause is one too.
	Suspect
	// Convicted requests were the only suspect on a server that crashed.
	Convicted
)

// Record is what is known about one request.
type Record struct {
	ID string
	// Nodes are those whose servers crashed with it.
	Nodes     []string
	Convicted bool
	Expires   time.Time
	// Group and Key are for status. They are set only at the gate that saw the last crash.
	Group, Key string
}

// Level returns how much speaks against the request.
func (r Record) Level() Level {
	switch {
	case r.Convicted:
		return Convicted
	case len(r.Nodes) >= 2:
		return Suspect
	}
	return Clear
}

// With returns the record after a crash of a node's server.
func (r Record) With(node string, now time.Time) Record {
	if r.Expires = now.Add(TTL); !slices.Contains(r.Nodes, node) {
		r.Nodes = append(slices.Clip(r.Nodes), node)
	}
	return r
}

// Encode returns the record in the form that gates exchange. It does not depend on their clocks.
func (r Record) Encode(now time.Time) string {
	return url.Values{"id": {r.ID}, "node": r.Nodes, "convicted": {strconv.FormatBool(r.Convicted)}, "ttl": {r.Expires.Sub(now).String()}}.Encode()
}

// Decode reverses Encode. What it cannot read has expired.
func Decode(text string, now time.Time) Record {
	query, _ := url.ParseQuery(text)
	ttl, _ := time.ParseDuration(query.Get("ttl"))
	return Record{ID: query.Get("id"), Nodes: query["node"], Convicted: query.Get("convicted") == "true", Expires: now.Add(min(ttl, TTL))}
}

// Table is safe for concurrent use. Its zero value is empty.
type Table struct {
	mu      sync.Mutex
	records map[string]Record
}

// Get returns a request's record, which is empty but for its ID if there is none.
func (t *Table) Get(id string, now time.Time) Record {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.records[id]; now.Before(r.Expires) {
		return r
	}
	return Record{ID: id}
}

// Put stores a record. One that has expired deletes its predecessor.
func (t *Table) Put(r Record, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if delete(t.records, r.ID); !now.Before(r.Expires) {
		return
	}
	for level := Clear; level <= r.Level() && len(t.records) >= maxRecords; level++ {
		maps.DeleteFunc(t.records, func(_ string, old Record) bool { return !now.Before(old.Expires) || old.Level() <= min(level, Suspect) })
	}
	if t.records == nil {
		t.records = map[string]Record{}
	}
	if len(t.records) < maxRecords {
		t.records[r.ID] = r
	}
}

// Warnings describes the suspects and convicts of this gate, with one line for each group and level.
func (t *Table) Warnings(now time.Time) (lines []string) {
	type kind struct {
		group string
		level Level
	}
	keys := map[kind][]string{}
	t.mu.Lock()
	for _, r := range t.records {
		if k := (kind{r.Group, r.Level()}); r.Group != "" && k.level > Clear && now.Before(r.Expires) {
			keys[k] = append(keys[k], r.Key)
		}
	}
	t.mu.Unlock()
	for k, names := range keys {
		what := "ran on two model servers when they crashed, and are sent only while another server is healthy"
		if k.level == Convicted {
			what = fmt.Sprintf("crashed three model servers, and are refused for %v: check the servers' logs", TTL)
		}
		lines = append(lines, fmt.Sprintf("group %s has requests (%d) from %s that %s", k.group, len(names), senders(names), what))
	}
	return lines
}

// senders names at most a few of the keys.
func senders(keys []string) string {
	const maxNames = 5
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	names := make([]string, min(len(keys), maxNames))
	for i := range names {
		if names[i] = "key " + strconv.Quote(keys[i]); keys[i] == "" {
			names[i] = "clients without a key"
		}
	}
	if len(keys) > maxNames {
		names = append(names, "others")
	}
	return strings.Join(names, ", ")
}
