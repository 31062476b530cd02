// SPDX-License-Identifier: Apache-2.0

package purge

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// deleted returns which of some sessions, written as GROUP:KEY=VALUE;KEY=VALUE, the purges delete.
func deleted(records []Record, sessions ...string) []string {
	matches := Matcher(records)
	return slices.DeleteFunc(sessions, func(text string) bool {
		group, labels, _ := strings.Cut(text, ":")
		session := &pb.Session{Group: group, Labels: map[string]string{}}
		for label := range strings.SplitSeq(labels, ";") {
			key, value, _ := strings.Cut(label, "=")
			session.Labels[key] = value
		}
		return !matches(session)
	})
}

// Every later version must read testdata/record.json, and give it the same ID.
func TestFixture_Record(t *testing.T) {
	value, err := os.ReadFile("testdata/record.json")
	if err != nil {
		t.Fatal(err)
	}
	record, err := Decode(value)
	if err != nil || record.ID() != "purge/08361d5e7893fa24d740cb085edcb311" || record.UnixMs != 1799539200000 {
		t.Fatalf("got %v with the ID %s, %v", record, record.ID(), err)
	}
	got := deleted([]Record{record}, "chat:user=42;x=y", "other:user=42", "chat:user=43", "chat:user=43;tenant=a")
	if want := []string{"chat:user=42;x=y", "chat:user=43;tenant=a"}; !slices.Equal(got, want) {
		t.Errorf("it deletes %q, want %q", got, want)
	}
}

func TestNewRecords_FitIntoSessions(t *testing.T) {
	var selectors [][]Label
	for i := range hastate.MaxPurgeSelectors {
		selectors = append(selectors, []Label{{"user", fmt.Sprint(i)}})
	}
	records := NewRecords(1, "", selectors)
	for _, r := range records {
		if size := len(r.Encode()); size > hastate.DefaultSessionValueBytes {
			t.Fatalf("a record has %d bytes", size)
		}
	}
	if got := deleted(records, "a:user=0", "b:user=9999", "a:user=10000"); len(got) != 2 {
		t.Errorf("they delete %q", got)
	}
}

func TestDecode_RefusesASelectorOfAllSessions(t *testing.T) {
	if r, err := Decode([]byte(`{"group": "chat", "selectors": [[]]}`)); err == nil {
		t.Errorf("got %v", r)
	}
}

func TestFromAudit(t *testing.T) {
	for _, c := range []struct {
		target string
		want   []string
		whole  bool
	}{
		{"selector=user=42", []string{"a:user=42", "b:user=42;t=x"}, true},
		{"group=a selector=user=42", []string{"a:user=42"}, true},
		{"selector=t=x,user=42", []string{"b:user=42;t=x"}, true},
		{"selector=t=x selector=user=42", []string{"b:user=42;t=x"}, true},
		{`selectors=2 selector=t=x selector="\"name=Doe, J\""`, []string{"b:user=42;t=x", "a:name=Doe, J"}, true},
		{"selectors=9 selector=t=x omitted=8", []string{"b:user=42;t=x"}, false},
		{"selector=user=42 omitted=1", nil, false},
		{"selector=user=42 dry_run=true", nil, true},
		{"erase_deleted=true", nil, true},
	} {
		entry := &pb.AuditEntry{Action: "ErasureService/PurgeSessions", Outcome: "OK", Target: c.target}
		records, whole := FromAudit(entry)
		got := deleted(records, "a:user=42", "b:user=42;t=x", "a:name=Doe, J")
		if !slices.Equal(got, c.want) || whole != c.whole {
			t.Errorf("%s: deletes %q, whole: %v", c.target, got, whole)
		}
	}
}
