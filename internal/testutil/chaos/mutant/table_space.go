// SPDX-License-Identifier: Apache-2.0

package mutant

import "time"

// spaceMutants break the reserve of disk space.
var spaceMutants = []Mutant{
	{
		Name: "no-disk-reserve",
		What: "No write is refused, so sessions fill the disks of all voters and the log stops.",
		Changes: []Change{{
			File: "internal/consensus/diskguard/guard.go",
			Old:  "if verdict.level >= datadir.Short && !allowedAt(",
			New:  "if false && !allowedAt(",
		}},
		Guarantee: "G9", Check: "operator", Faults: "disk-full-all", Limit: 3 * time.Minute,
		How:      "disk-full-all: the log takes neither renewals nor deletes.",
		UnitTest: "./internal/consensus/diskguard TestGuard_WhichVoterDecides",
	},
	{
		Name: "full-disk-ends-lease",
		What: "Full disks refuse renewals too, and no holder asks for promises, so a healthy primary loses its lease.",
		Changes: []Change{
			{File: "internal/consensus/propose/batcher.go", Old: "if !it.lease {", New: "if true {"},
			{
				File: "internal/consensus/diskguard/commands.go",
				Old:  "	return true\n",
				New:  "	return cmd.GetRenew() == nil\n",
			},
			{File: "internal/primary/holder/loop.go", Old: "= h.cfg.Failsafe != nil", New: "= false"},
		},
		Guarantee: "G9", Check: FalseFailover, Faults: "disk-full-all", Limit: 3 * time.Minute,
		How:      "disk-full-all: every primary loses its lease.",
		UnitTest: "./internal/consensus/diskguard TestAllowedAt",
	},
}
