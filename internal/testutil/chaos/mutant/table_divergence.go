// SPDX-License-Identifier: Apache-2.0

package mutant

import "time"

// divergenceMutants let the replicas serve different states.
var divergenceMutants = []Mutant{{
	Name: "applied-entries-removed",
	What: "A node lets a leader replace entries that it has applied, and goes on serving its own state.",
	Changes: []Change{
		{
			File: "internal/cluster/divergence/guard.go",
			Old:  `evidence != "" && g.Recovering() {`,
			New:  `evidence != "" {`,
		},
		{
			File: "internal/storage/logstore/write.go",
			Old:  `l.Index <= s.base && l.Term > s.baseTerm {`,
			New:  `l.Index+1<<62 <= s.base {`,
		},
	},
	Guarantee: "G3", Check: SameState, Faults: "older-copy", Limit: 3 * time.Minute,
	How:      "older-copy: until the next comparison, one node serves a write that the others never had.",
	UnitTest: "./testcluster TestDivergence_AnOlderCopy",
}}
