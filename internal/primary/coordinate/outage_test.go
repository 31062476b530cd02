// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"strings"
	"testing"
	"time"
)

// All nodes were off for an hour: none of them has measured that, and the history must not look as
// if nothing had been.
func TestFailoverAfterAnOutage(t *testing.T) {
	t.Parallel()
	began := time.Now().Add(-time.Hour)
	for name, c := range map[string]struct {
		loggedBy func(uint64) time.Time
		want     string
	}{
		"an hour": {
			func(uint64) time.Time { return began },
			"; the lease had not been renewed since " + began.UTC().Format(time.RFC3339),
		},
		"a moment":                      {func(uint64) time.Time { return time.Now() }, ""},
		"renewed while the node ran":    {func(uint64) time.Time { return time.Time{} }, ""},
		"nothing is known":              {nil, ""},
		"by a clock that is far behind": {func(uint64) time.Time { return time.Now().Add(time.Hour) }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cl := newCluster(t, "n1", "n2")
			cl.loggedBy = c.loggedBy
			cl.lead(1)
			cl.serves("n1")
			if got := cl.newest().GetReason(); got != "first primary" {
				t.Errorf("the first grant: %q", got)
			}
			cl.isolate("n1", true)
			cl.serves("n2")
			if got := cl.newest().GetReason(); got != "lease expired: node n1 does not respond"+c.want {
				t.Errorf("%q", strings.TrimPrefix(got, "lease expired"))
			}
		})
	}
}
