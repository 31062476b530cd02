// SPDX-License-Identifier: Apache-2.0

package mutant

import "time"

// gateMutants break the gate's fence, or what clients receive in a failover.
var gateMutants = []Mutant{
	{
		Name: "gate-ignores-lease",
		What: "The gate relays running responses after its lease has lapsed.",
		Changes: []Change{
			{File: "internal/gate/serverside/visit.go", Old: `if !v.LeaseEnded() ||`, New: `if true ||`},
		},
		Guarantee: "G1",
		Check:     Fence,
		Gates:     true,
		Faults:    "quorum-blip",
		Limit:     time.Minute,
		How:       "A client of the primary's gate receives tokens while no node has a lease.",
		UnitTest:  "./internal/gate/serverside TestLeaseOver_WhileSuspended",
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
		Name: "cut-stream-ends-cleanly",
		What: "The gate ends a stream without an error when its server dies.",
		Changes: []Change{
			{File: "internal/gate/clientside/reconnect.go", Old: `if whole {`, New: `if whole || readErr != nil {`},
		},
		Guarantee: "G5",
		Check:     Stream,
		Gates:     true,
		Faults:    "crash-engine",
		Limit:     time.Minute,
		How:       "A client receives part of the text and no error.",
		UnitTest:  "./internal/gate/clientside TestResume",
	},
	{
		Name: "balanced-not-retried",
		What: "A balanced request is not sent to another server when its own is lost.",
		Changes: []Change{
			{
				File: "internal/gate/clientside/retry.go",
				Old:  `|| call.repeatable())`,
				New:  `|| call.balancing == nil && call.repeatable())`,
			},
		},
		Guarantee: "G5",
		Check:     Availability,
		Init:      true,
		Faults:    "crash-engine",
		Limit:     time.Minute,
		How:       "A request that has no output yet fails although two servers are healthy.",
		UnitTest:  "./internal/gate/serverside TestCrashGuard_ConfinesARequestAtAnyGate",
	},
	{
		Name: "tool-call-not-buffered",
		What: "With resume always, the gate delivers a tool call that no server could continue.",
		Changes: []Change{
			{File: "internal/gate/clientside/resume.go", Old: `call.Resume == resume.Always,`, New: `false,`},
		},
		Guarantee: "G5",
		Check:     Availability,
		Init:      true,
		Faults:    "crash-engine",
		Limit:     time.Minute,
		How:       "A client receives half a tool call, and then an error.",
		UnitTest:  "./internal/gate/clientside TestResend",
	},
	{
		Name: "reload-cuts-requests",
		What: "After a reload, the old gate does not finish its requests.",
		Changes: []Change{
			{
				File: "internal/gate/proxy/reload.go",
				Old:  `return g.Shutdown(ctx)`,
				New:  `cancel(); return g.Shutdown(ctx)`,
			},
		},
		Guarantee: "G5",
		Check:     Availability,
		Init:      true,
		Faults:    "reload",
		Limit:     time.Minute,
		How:       "Requests that began at the reloading node's gate fail.",
		UnitTest:  "./internal/gate/proxy TestRetire_AHeldRequestReachesTheServerThroughTheSuccessor",
	},
}
