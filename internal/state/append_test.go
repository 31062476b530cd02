// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"strings"
	"testing"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// An append costs what it appends, not what the session has: there can be tens of thousands to a
// full one in an entry.
func TestAppend_SharesTheValue(t *testing.T) {
	m := newMachine(t)
	add := func(data string, trim uint64) []byte {
		t.Helper()
		_, end := valueOf(t, m, "s")
		must(t, m, sessions(opAppend(&pb.AppendRequest{
			Group:      "g",
			Id:         "s",
			Offset:     end,
			Data:       []byte(data),
			TrimBefore: trim,
		})))
		value, _ := valueOf(t, m, "s")
		return value
	}
	const size = hastate.DefaultSessionValueBytes / 2
	add(strings.Repeat("x", size), 0)
	before := add("a", 0) // makes room
	after := add("b", 0)
	if &before[0] != &after[0] {
		t.Error("an append has copied all of the session")
	}
	if slid := add("cd", 2); &slid[0] != &after[2] {
		t.Error("an append that removes as much has copied all of the session")
	}
	if small := add("e", size); string(small) != "abcde" || cap(small) > 100 {
		t.Errorf("%q keeps %d bytes in memory", small, cap(small))
	}
}
