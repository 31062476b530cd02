// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/state"
)

// TestInstance_IsNeverOfBefore: what was decoded of the file does not outlast a change of it, be
// that by a flush or by a restore.
func TestInstance_IsNeverOfBefore(t *testing.T) {
	m, other := newMachine(t), newMachine(t)
	moves := func(m *Machine, address string) {
		cmd := report("g", "n1")
		cmd.GetReportInstance().Instance.Address = address
		must(t, m, cmd)
	}
	is := func(address string) {
		t.Helper()
		for range 2 {
			if in, found := m.Instance("g", "n1"); in.GetAddress() != address || found != (address != "") {
				t.Fatalf("%v, want one at %q", in, address)
			}
		}
	}
	for _, address := range []string{"a:1", "b:1"} {
		moves(m, address)
		is(address)
		flush(t, m)
		is(address)
	}
	for _, address := range []string{"c:1", "d:1", "e:1"} {
		moves(other, address)
	}
	s, err := other.BeginStream()
	if err != nil {
		t.Fatal(err)
	}
	var state bytes.Buffer
	_, err = s.WriteTo(&state)
	if err := errors.Join(err, s.Close(), m.Restore(io.NopCloser(&state))); err != nil {
		t.Fatal(err)
	}
	is("e:1")
	must(t, m, cmdRemoveInstance("g", "n1"))
	is("")
	flush(t, m)
	is("")
}

func TestRollout_ReplacesCachedAbsence(t *testing.T) {
	m := newMachine(t)
	must(
		t,
		m,
		registerModel("m", "1", digestA),
		registerModel("m", "2", digestB),
		report("g", "n1"),
		wantModel("g", "1"),
	)
	flush(t, m)
	for _, group := range []string{"g", "g", "unknown"} {
		if r, found := m.Rollout(group); found {
			t.Fatalf("%s has the rollout %v", group, r)
		}
	}
	if _, cached := m.decoded.Load(recordKey{state.TableRollouts, "unknown"}); cached {
		t.Error("the cache grows with the names of unknown groups")
	}
	must(t, m, cmdStart("g", "2"))
	for range 2 {
		if _, found := m.Rollout("g"); !found {
			t.Fatal("the new rollout is hidden")
		}
		flush(t, m)
	}
}

func TestConfiguration_IsCurrentAndACopy(t *testing.T) {
	m := newMachine(t)
	for i, id := range []raft.ServerID{"n1", "n2"} {
		m.StoreConfiguration(uint64(i+1), raft.Configuration{Servers: []raft.Server{{ID: id}}})
		for range 2 {
			c, _ := m.Configuration()
			if c.Servers[0].ID != id {
				t.Fatalf("got %v, want %s", c, id)
			}
			c.Servers[0].ID = "changed by the caller"
		}
	}
}
