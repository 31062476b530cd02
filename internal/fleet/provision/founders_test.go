// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestPlan_OutgrownFoundersFormNoSecondCluster(t *testing.T) {
	for name, tc := range map[string]struct {
		first, later string
		want         []string
		// refounds is whether apply must choose new founders if all hosts are empty.
		refounds bool
	}{
		"from one to three":  {"a", "a, b, c", []string{"!bootstrap_expect", "join: [a:7001, b:7001, c:7001]"}, true},
		"from three to five": {"a, b, c", "a, b, c, d, e", []string{"bootstrap_expect: 3", "!d:7001"}, false},
		"a founder has left": {"a, b, c", "a, b, d", []string{"bootstrap_expect: 3"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := memdir.New(t)
			applyHosts := func(hosts string) *Plan {
				p := apply(t, dir, "hosts: ["+hosts+"]\nmodels: {default: {preset: ollama}}")
				if err := p.Confirm(); err != nil {
					t.Fatal(err)
				}
				return p
			}
			applyHosts(tc.first)
			applyHosts(tc.later)
			expect(t, get(dir, "a/hanode.yaml"), tc.want...)

			p := applyHosts(tc.later)
			if got := p.FoundersChanged(); got != tc.refounds {
				t.Fatalf("FoundersChanged is %t", got)
			}
			if err := p.Refound(); err != nil {
				t.Fatal(err)
			}
			if p.FoundersChanged() {
				t.Error("the new founders cannot form a cluster")
			}
		})
	}
}
