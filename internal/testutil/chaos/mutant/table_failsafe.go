// SPDX-License-Identifier: Apache-2.0

package mutant

import "time"

// failsafeMutants break the renewals that need no disk.
var failsafeMutants = []Mutant{
	{
		Name:      "promise-forgotten",
		What:      "A voter does not remember its promise: as the leader, it grants while the holder relies on it.",
		Changes:   []Change{{File: "election/promise.go", Old: "	p.GivenAt = now\n", New: ""}},
		Guarantee: "G1", Check: OnePrimary, Faults: "stall-leading-primary", Limit: 2 * time.Minute,
		How:      "stall-leading-primary: the holder commits nothing, and the new leader sees its lease expire.",
		UnitTest: "./testcluster TestFailsafe_LeaderKeepsItsPromise",
	},
	{
		Name: "failsafe-without-every-voter",
		What: "A holder extends its lease although a voter has not promised, and that voter may be the leader.",
		Changes: []Change{{
			File: "internal/primary/failsafe/promises.go",
			Old:  `			if err := p.cfg.Ask(ctx, string(s.ID), req); err != nil {`,
			New: `			ctx, cancel := context.WithTimeout(ctx, lease.TTL()/10)
			defer cancel()
			if err := p.cfg.Ask(ctx, string(s.ID), req); err != nil && string(s.ID) == "" {`,
		}},
		Guarantee: "G1", Check: OnePrimary, Faults: "cut-primary-leader", Limit: 2 * time.Minute,
		How:      "cut-primary-leader: the holder keeps extending its lease while the leader grants another.",
		UnitTest: "./testcluster TestFailsafe_NeedsEveryVoter",
	},
	{
		Name:      "failsafe-off",
		What:      "A holder never asks for promises, so stalled disks end the lease of a healthy primary.",
		Changes:   []Change{{File: "internal/primary/holder/loop.go", Old: "= h.cfg.Failsafe != nil", New: "= false"}},
		Guarantee: "G9", Check: FalseFailover, Faults: "stall-all", Limit: 2 * time.Minute,
		How:      "stall-all: every primary loses its lease.",
		UnitTest: "./testcluster TestFailsafe_AllDisks",
	},
}
