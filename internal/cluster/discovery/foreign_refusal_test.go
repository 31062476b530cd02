// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"fmt"
	"testing"

	"github.com/hastate/hastate"
)

func TestForeignClusterIn(t *testing.T) {
	refusal := func(text string) error { return fmt.Errorf("%w: %s", hastate.ErrPrecondition, text) }
	for name, c := range map[string]struct {
		err  error
		want string
	}{
		"any wording":     {refuseForeign("b", refusal("go away")), "b"},
		"another refusal": {refusal("go away"), ""},
	} {
		if got, ok := foreignClusterIn(hastate.ToStatus(c.err)); got != c.want || ok != (c.want != "") {
			t.Errorf("%s: got %q, %v", name, got, ok)
		}
	}
}
