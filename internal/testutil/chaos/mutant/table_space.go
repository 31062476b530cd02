// SPDX-License-Identifier: Apache-2.0

package mutant

import "time"

// reserveIgnored lets every write into the log, however full the disks are.
var reserveIgnored = Change{
	File: "internal/consensus/diskguard/guard.go",
	Old:  "if verdict.level >= datadir.Short && !allowedAt(",
	New:  "if false && !allowedAt(",
}

// spaceMutants let data fill the disks.
var spaceMutants = []Mutant{
	{
		Name:      "no-disk-reserve",
		What:      "No write is refused, so sessions fill the disks of all voters and the log stops.",
		Changes:   []Change{reserveIgnored},
		Guarantee: "G9", Check: "operator", Faults: "disk-full-all", Limit: 3 * time.Minute,
		How:      "disk-full-all: the log takes neither renewals nor deletes.",
		UnitTest: "./internal/consensus/diskguard TestGuard_WhichVoterDecides",
	},
	{
		Name: "full-disk-ends-lease",
		What: "No write is refused and no holder asks for promises, so sessions end the lease of a healthy primary.",
		Changes: []Change{
			reserveIgnored,
			{File: "internal/primary/holder/loop.go", Old: "= h.cfg.Failsafe != nil", New: "= false"},
		},
		Guarantee: "G9", Check: FalseFailover, Faults: "disk-full-all", Limit: 3 * time.Minute,
		How:      "disk-full-all: every primary loses its lease.",
		UnitTest: "./internal/consensus/diskguard TestGuard_WhichVoterDecides",
	},
}
