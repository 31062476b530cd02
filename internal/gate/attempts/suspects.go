// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"cmp"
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
	// SuspectTTL is how long a record lasts after its last crash, unless a success erases it.
	SuspectTTL = 10 * time.Minute
	// confineAfter is after how many crashes a request is confined.
	confineAfter = 2
	// maxRecords bounds a Table.
	maxRecords = 4096
)

// SuspectRecord is what is known about one request.
type SuspectRecord struct {
	ID string
	// Nodes are those whose servers crashed with it, in that order.
	Nodes []string
	// IsCause is set once a crash has singled it out.
	IsCause bool
	// WasNew is Crash.New for its first crash.
	WasNew  bool
	Expires time.Time
	// Group is for status. It is set only at the gate that saw the last crash.
	Group string
	// Key is set together with Group.
	Key string
}

// IsConfined reports whether the request may only run on one of its Servers.
func (r SuspectRecord) IsConfined() bool { return len(r.Nodes) >= confineAfter }

// Servers returns the nodes that a confined request may run on. One that may be a bystander takes
// whichever of its two servers is back first, so that it need not share the fate of the cause.
func (r SuspectRecord) Servers() []string {
	if r.IsCause {
		return r.Nodes[len(r.Nodes)-1:]
	}
	return r.Nodes
}

// CrashedAt returns the time of its last crash.
func (r SuspectRecord) CrashedAt() time.Time { return r.Expires.Add(-SuspectTTL) }

// Crash is a request's part in the crash of a server.
type Crash struct {
	Node string
	// New is set if the request had only just begun there.
	New bool
	// StartedLast is set if no other confined request has started there since, and no other server has
	// crashed with a new suspect, which would have moved there.
	StartedLast bool
	// Overloaded is set if moved requests had given the server more than it has ever survived.
	Overloaded bool
}

// With returns the record after a crash.
func (r SuspectRecord) With(crash Crash, now time.Time) SuspectRecord {
	r.Expires = now.Add(SuspectTTL)
	if len(r.Nodes) == 0 {
		r.WasNew = crash.New
	}
	if r.IsConfined() {
		// In an overload, any request may be the one too many.
		singledOut := crash.StartedLast && (r.WasNew || !crash.Overloaded)
		isKnown := r.IsCause && r.Servers()[0] == crash.Node
		if !singledOut || isKnown {
			return r
		}
		r.IsCause = true
	}
	r.Nodes = append(slices.Clip(r.Nodes), crash.Node)
	return r
}

// supersedes reports whether r wins over another record of the request. All gates must keep the same
// one in whatever order they get them, or each server could leave the request to another.
func (r SuspectRecord) supersedes(other SuspectRecord) bool {
	return cmp.Or(cmp.Compare(len(r.Nodes), len(other.Nodes)), slices.Compare(r.Nodes, other.Nodes)) >= 0
}

// Encode returns the record in the form that gates exchange. It does not depend on their clocks.
func (r SuspectRecord) Encode(now time.Time) string {
	return url.Values{
		"id":        {r.ID},
		"node":      r.Nodes,
		"convicted": {strconv.FormatBool(r.IsCause)},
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
		IsCause: query.Get("convicted") == "true",
		WasNew:  query.Get("new") == "true",
		Expires: now.Add(min(ttl, SuspectTTL)),
	}
}

// Suspects is safe for concurrent use. Its zero value is empty.
type Suspects struct {
	mu      sync.Mutex
	records map[string]SuspectRecord
	// foundAt is when it last got the record of a cause.
	foundAt time.Time
	// firstCrashAt is when it last got a request's first crash, by the node of that crash.
	firstCrashAt map[string]time.Time
}

// HasNewSuspect reports whether another server than a node's has had a request's first crash after a
// point in time.
func (t *Suspects) HasNewSuspect(node string, since time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for other, at := range t.firstCrashAt {
		if other != node && at.After(since) {
			return true
		}
	}
	return false
}

// FoundCauseSince reports whether a request was found to crash servers after a point in time.
func (t *Suspects) FoundCauseSince(since time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.foundAt.After(since)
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

// Put stores a record, unless it knows of more crashes. One that has expired deletes its predecessor.
func (t *Suspects) Put(r SuspectRecord, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !now.Before(r.Expires) {
		delete(t.records, r.ID)
		return
	}
	if old := t.records[r.ID]; now.Before(old.Expires) && !r.supersedes(old) {
		return
	}
	if r.IsCause {
		t.foundAt = now
	}

	// Bystanders make room first.
	if len(t.records) >= maxRecords {
		maps.DeleteFunc(t.records, func(_ string, old SuspectRecord) bool {
			return !now.Before(old.Expires) || !old.IsCause
		})
	}
	if t.records == nil {
		t.records = map[string]SuspectRecord{}
		t.firstCrashAt = map[string]time.Time{}
	}
	if len(r.Nodes) == 1 {
		t.firstCrashAt[r.Nodes[0]] = now
	}
	if len(t.records) < maxRecords {
		t.records[r.ID] = r
	}
}

// Warnings describes the requests that this gate has confined, with one line for each group.
func (t *Suspects) Warnings(now time.Time) (lines []string) {
	keys := map[string][]string{}
	t.mu.Lock()
	for _, r := range t.records {
		if r.Group != "" && r.IsConfined() && now.Before(r.Expires) {
			keys[r.Group] = append(keys[r.Group], r.Key)
		}
	}
	t.mu.Unlock()
	for group, names := range keys {
		lines = append(lines, fmt.Sprintf("group %s has requests (%d) from %s that were lost in several crashes, "+
			"and are kept from its other servers until they succeed: check the servers' logs",
			group, len(names), senders(names)))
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
