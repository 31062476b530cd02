// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"fmt"
	"testing"
)

// TestSessions_AreReadWhileOthersWrite: a page is of the moment at which it was chosen, although
// what it is made of is written again, deleted, moved and removed from the file before it is read.
// Nobody waits for its end.
func TestSessions_AreReadWhileOthersWrite(t *testing.T) {
	const count = 30
	m := newMachine(t)
	write := func(value string) {
		t.Helper()
		for i := range count {
			must(t, m, put("g", fmt.Sprintf("s%02d", i), value))
		}
	}
	write("in the file")
	flush(t, m)
	for i := 0; i < count; i += 3 {
		must(t, m, put("g", fmt.Sprintf("s%02d", i), "above it"))
	}
	revision := m.Revision()
	c, err := m.choose(SessionQuery{Group: "g", Limit: count})
	if err != nil {
		t.Fatal(err)
	}

	for range 3 { // Each flush removes what the one before has swept.
		write("later")
		flush(t, m)
	}
	for i := range count / 2 {
		must(t, m, sessions(opDelete(deletion("g", fmt.Sprintf("s%02d", i)))))
	}
	flush(t, m)

	page, err := c.page(SessionQuery{Limit: count})
	if err != nil || len(page.Sessions) != count || page.Revision != revision {
		t.Fatalf("%d sessions of revision %d, not of %d: %v", len(page.Sessions), page.Revision, revision, err)
	}
	for i, x := range page.Sessions {
		want := "in the file"
		if i%3 == 0 {
			want = "above it"
		}
		if x.GetId() != fmt.Sprintf("s%02d", i) || string(x.GetValue()) != want {
			t.Errorf("session %d is %s, %q", i, x.GetId(), x.GetValue())
		}
	}
}

func TestSessionGroups(t *testing.T) {
	m := newMachine(t)
	must(t, m, put("b", "s", "v"), put("a", "s", "v"), put("emptied", "s", "v"), report("no-sessions", "n1"))
	must(t, m, sessions(opDelete(deletion("emptied", "s"))))
	if got := fmt.Sprint(m.SessionGroups()); got != "[a b]" {
		t.Errorf("groups %s", got)
	}
}
