// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"errors"
	"io"
	"testing"
)

// TestInstance_IsNeverOfBefore: what was decoded of the file does not outlast a change of it, be that by a flush or by a restore.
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
