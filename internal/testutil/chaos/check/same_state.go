// SPDX-License-Identifier: Apache-2.0

package check

import (
	"fmt"

	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

// Answer is what a node gave to a linearizable read of a session that nobody was writing.
type Answer struct {
	Node    string
	Session string
	// Value is empty if the session was not found.
	Value string
}

// SameState checks that no two serving nodes differ. A node that refused a read has no Answer.
func SameState(answers []Answer) []record.Violation {
	first := map[string]Answer{}
	for _, a := range answers {
		other, seen := first[a.Session]
		if !seen {
			first[a.Session] = a
		} else if other.Value != a.Value {
			return []record.Violation{{
				Check: "same-state",
				Text: fmt.Sprintf("session %s is %q at %s, but %q at %s",
					a.Session, other.Value, other.Node, a.Value, a.Node),
			}}
		}
	}
	return nil
}
