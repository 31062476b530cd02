// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// after returns the record of a request after some crashes, as another gate gets it.
func after(now time.Time, crashes ...Crash) SuspectRecord {
	record := SuspectRecord{ID: "request"}
	for _, crash := range crashes {
		record = DecodeSuspect(record.With(crash, now).Encode(now), now)
	}
	return record
}

func TestSuspects_KeepTheCauseInAFlood(t *testing.T) {
	var table Suspects
	now := time.Unix(1e9, 0)
	table.Put(after(now, Crash{}, Crash{}, Crash{StartedLast: true}), now)
	for i := range 3 * maxRecords {
		table.Put(SuspectRecord{ID: strconv.Itoa(i)}.With(Crash{}, now).With(Crash{}, now), now)
	}
	if len(table.records) > maxRecords {
		t.Errorf("%d records", len(table.records))
	}
	if !table.Get("request", now.Add(SuspectTTL-time.Second)).IsCause {
		t.Error("the flood has displaced it")
	}
	if table.Get("request", now.Add(SuspectTTL)).IsConfined() {
		t.Error("it outlasts its TTL")
	}
}

func TestSuspects_AgreeInAnyOrder(t *testing.T) {
	now := time.Now()
	a, b := Crash{Node: "a", StartedLast: true}, Crash{Node: "b", StartedLast: true}
	records := []SuspectRecord{after(now, a, b, a), after(now, a, b, b), after(now, a, b)}
	for first := range records {
		var table Suspects
		for _, record := range slices.Concat(records[first:], records[:first]) {
			table.Put(record, now)
		}
		if got := table.Get("request", now).Servers(); !slices.Equal(got, []string{"b"}) {
			t.Errorf("beginning with record %d, its servers are %q", first, got)
		}
	}
}

func TestRecord_ConfinesARequest(t *testing.T) {
	a, b := Crash{Node: "a"}, Crash{Node: "b"}
	last := Crash{Node: "a", StartedLast: true}
	oneTooMany := Crash{Node: "a", StartedLast: true, Overloaded: true}
	for name, c := range map[string]struct {
		crashes []Crash
		// want has its servers, or is empty if it is not confined.
		want string
	}{
		"one crash":                      {[]Crash{last}, ""},
		"two":                            {[]Crash{a, b}, "ab"},
		"a bystander of a third":         {[]Crash{a, b, a}, "ab"},
		"singled out by a third":         {[]Crash{a, b, last}, "a"},
		"one too many in the third":      {[]Crash{a, b, oneTooMany}, "ab"},
		"the same, and new in the first": {[]Crash{{Node: "a", New: true}, b, oneTooMany}, "a"},
		"its server was replaced":        {[]Crash{a, b, last, {Node: "c", StartedLast: true}}, "c"},
	} {
		got := ""
		if record := after(time.Now(), c.crashes...); record.IsConfined() {
			got = strings.Join(record.Servers(), "")
		}
		if got != c.want {
			t.Errorf("%s: its servers are %q, want %q", name, got, c.want)
		}
	}
}

func TestSuspects_ANewSuspectIsAFirstCrashElsewhere(t *testing.T) {
	began := time.Now()
	later := began.Add(time.Second)
	for name, test := range map[string]struct {
		nodes []string
		at    time.Time
		want  bool
	}{
		"elsewhere":      {[]string{"n2"}, later, true},
		"here":           {[]string{"n1"}, later, false},
		"earlier":        {[]string{"n2"}, began.Add(-time.Second), false},
		"a second crash": {[]string{"n2", "n3"}, later, false},
	} {
		var table Suspects
		table.Put(SuspectRecord{ID: "a", Nodes: test.nodes, Expires: test.at.Add(SuspectTTL)}, test.at)
		if got := table.HasNewSuspect("n1", began); got != test.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
