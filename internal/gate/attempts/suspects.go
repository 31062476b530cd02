// SPDX-License-Identifier: Apache-2.0

package attempts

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

// This file remembers the requests that were running when model servers crashed. A
// request is known by a digest, so nothing of its content is kept.

const (
	// SuspectTTL is how long a record lasts after its last crash.
	SuspectTTL = 10 * time.Minute
	// MaxCrashes is after how many crashes a request is refused, even if it was never singled out.
	MaxCrashes = 5
	// maxRecords bounds a Table.
	maxRecords = 4096
)

// SuspectLevel is how much speaks against a request.
type SuspectLevel int

const (
	// Clear requests were running in at most one crash.
	Clear SuspectLevel = iota
	// Suspect requests were running in more, and start one at a time.
	Suspect
	// Refused requests are known to crash servers.
	Refused
)

// SuspectRecord is what is known about one request.
type SuspectRecord struct {
	ID string
	// Nodes are those whose servers crashed with it, once for each crash.
	Nodes   []string
	Refused bool
	// WasNew is Crash.New for its first crash.
	WasNew  bool
	Expires time.Time
	// Group is for status. It is set only at the gate that saw the last crash.
	Group string
	// Key is set together with Group.
	Key string
}

// Level returns how much speaks against the request.
func (r SuspectRecord) Level() SuspectLevel {
	switch {
	case r.Refused:
		return Refused
	case len(r.Nodes) >= 2:
		return Suspect
	}
	return Clear
}

// Crash is a request's part in the crash of a server.
type Crash struct {
	Node string
	// Alone is set if no other request was lost with it.
	Alone bool
	// New is set if the request had only just begun there.
	New bool
	// InTurn is set if the request was the one suspect that had just begun.
	InTurn bool
	// Overloaded is set if moved requests had given the server more than it has ever survived.
	Overloaded bool
}

// With returns the record after a crash.
func (r SuspectRecord) With(crash Crash, now time.Time) SuspectRecord {
	if len(r.Nodes) == 0 {
		r.WasNew = crash.New
	}
	r.Refused = r.Refused || r.isProvenBy(crash)
	r.Expires = now.Add(SuspectTTL)
	r.Nodes = append(slices.Clip(r.Nodes), crash.Node)
	return r
}

// isProvenBy reports whether one more crash shows that the request is the cause.
func (r SuspectRecord) isProvenBy(crash Crash) bool {
	switch {
	case len(r.Nodes) < 2: // two servers may crash together, whatever they run
		return false
	case crash.Overloaded: // any request may be the one too many
		return crash.InTurn && r.WasNew
	}
	return crash.Alone || crash.InTurn || len(r.Nodes)+1 >= MaxCrashes
}

// Encode returns the record in the form that gates exchange. It does not depend on their clocks.
func (r SuspectRecord) Encode(now time.Time) string {
	return url.Values{
		"id":        {r.ID},
		"node":      r.Nodes,
		"convicted": {strconv.FormatBool(r.Refused)},
		"new":       {strconv.FormatBool(r.WasNew)},
		"ttl":       {r.Expires.Sub(now).String()},
	}.Encode()
}

// DecodeSuspect reverses Encode. What it cannot read has expired.
func DecodeSuspect(text string, now time.Time) SuspectRecord {
	query, _ := url.ParseQuery(text)
	ttl, _ := time.ParseDuration(query.Get("ttl"))
	return SuspectRecord{
		ID:      query.Get("id"),
		Nodes:   query["node"],
		Refused: query.Get("convicted") == "true",
		WasNew:  query.Get("new") == "true",
		Expires: now.Add(min(ttl, SuspectTTL)),
	}
}

// Suspects is safe for concurrent use. Its zero value is empty.
type Suspects struct {
	mu      sync.Mutex
	records map[string]SuspectRecord
	// refusedAt is when it last got the record of a refused request.
	refusedAt time.Time
}

// RefusedSince reports whether a request was found to crash servers after a point in time.
func (t *Suspects) RefusedSince(since time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.refusedAt.After(since)
}

// Get returns a request's record, which is empty but for its ID if there is none.
func (t *Suspects) Get(id string, now time.Time) SuspectRecord {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.records[id]; now.Before(r.Expires) {
		return r
	}
	return SuspectRecord{ID: id}
}

// Put stores a record. One that has expired deletes its predecessor.
func (t *Suspects) Put(r SuspectRecord, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.records, r.ID)
	if !now.Before(r.Expires) {
		return
	}
	if r.Refused {
		t.refusedAt = now
	}
	for level := Clear; level <= r.Level() && len(t.records) >= maxRecords; level++ {
		maps.DeleteFunc(t.records, func(_ string, old SuspectRecord) bool {
			return !now.Before(old.Expires) || old.Level() <= min(level, Suspect)
		})
	}
	if t.records == nil {
		t.records = map[string]SuspectRecord{}
	}
	if len(t.records) < maxRecords {
		t.records[r.ID] = r
	}
}

// Warnings describes the requests that this gate has found to crash servers, with one line for each
// group.
func (t *Suspects) Warnings(now time.Time) (lines []string) {
	keys := map[string][]string{}
	t.mu.Lock()
	for _, r := range t.records {
		if r.Group != "" && r.Refused && now.Before(r.Expires) {
			keys[r.Group] = append(keys[r.Group], r.Key)
		}
	}
	t.mu.Unlock()
	for group, names := range keys {
		lines = append(lines, fmt.Sprintf("group %s has requests (%d) from %s that crashed model servers, "+
			"and are refused for %v: check the servers' logs",
			group, len(names), senders(names), SuspectTTL))
	}
	return lines
}

// senders names at most a few of the keys.
func senders(keys []string) string {
	const maxNames = 5
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	names := make([]string, min(len(keys), maxNames))
	for i := range names {
		names[i] = "key " + strconv.Quote(keys[i])
		if keys[i] == "" {
			names[i] = "clients without a key"
		}
	}
	if len(keys) > maxNames {
		names = append(names, "others")
	}
	return strings.Join(names, ", ")
}
