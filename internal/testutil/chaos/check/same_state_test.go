// SPDX-License-Identifier: Apache-2.0

package check

import "testing"

func TestSameState(t *testing.T) {
	answers := []Answer{{"n1", "a", "x"}, {"n2", "a", "x"}, {"n1", "b", ""}}
	if found := SameState(answers); len(found) > 0 {
		t.Errorf("equal answers: %v", found)
	}
	if found := SameState(append(answers, Answer{"n2", "b", "y"})); len(found) != 1 {
		t.Errorf("a session that one node lacks: %v", found)
	}
}
