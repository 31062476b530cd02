// SPDX-License-Identifier: Apache-2.0

package mutant

import "time"

// gateMutants break the gate's fence, or what clients receive in a failover.
var gateMutants = []Mutant{
	{
		Name:      "gate-ignores-lease",
		What:      "The gate relays running responses after its lease has lapsed.",
		Changes:   []Change{{File: "gate/lease.go", Old: `if !t.late() ||`, New: `if true ||`}},
		Guarantee: "G1", Check: Fence, Gates: true, Faults: "quorum-blip", Limit: time.Minute,
		How:      "A client of the primary's gate receives tokens while no node has a lease.",
		UnitTest: "./gate TestLeaseOver_WhileSuspended",
	},
	{
		Name:      "gate-fence-kills",
		What:      "A node with a gate fences by killing its model server.",
		Changes:   []Change{{File: "node/fence.go", Old: `ResolveFence(in.Address)`, New: `ResolveFence("")`}},
		Guarantee: "G6", Check: Restart, Gates: true, Faults: "quorum-blip", Limit: time.Minute,
		How:      "The primary's healthy server starts again after a short quorum loss.",
		UnitTest: "./node TestFenceOf_PresetBehindGate",
	},
	{
		Name:      "cut-stream-ends-cleanly",
		What:      "The gate ends a stream without an error when its server dies.",
		Changes:   []Change{{File: "gate/resume.go", Old: `io.EOF)); whole {`, New: `io.EOF)); whole || lost != nil {`}},
		Guarantee: "G5", Check: Stream, Gates: true, Faults: "crash-engine", Limit: time.Minute,
		How:      "A client receives part of the text and no error.",
		UnitTest: "./gate TestResume",
	},
}
