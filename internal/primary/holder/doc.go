// SPDX-License-Identifier: Apache-2.0

// Package holder keeps a group's lease on the node of one model server, the instance. It consents
// to nominations, promotes the instance after a grant, renews the lease, and fences the instance
// when the lease ends. It also loads the wanted model, and suspends and wakes a standby.
//
// # Terms
//
// An instance is silent when it certainly does no more work under an epoch. To fence it is to make
// it silent, by Demote, by a kill, or by cutting its requests at the gate. It is unclean while it
// may still be promoted under an epoch that this process does not hold (cleanup.go). The log is the
// Raft log, and the state is what this node has applied of it.
//
// The instance reports one of these states: DOWN (no response), LOADING, LIVE (running without a
// model), WARM (suspended, and must be woken), READY, DRAINING or FAILED.
//
// # Structure
//
// The type machine makes every decision about the lease. It is pure: it takes an event and the
// time, and returns actions (machine.go, event.go). The type loop drives it from Run's goroutine
// (loop.go). The loop runs each slow action in a goroutine, whose result comes back as an event
// (actions.go, orders.go). Holder is the API: its methods send events to the loop, or read the
// Snapshot that the loop publishes under Holder.mu. Further goroutines follow the replicated state
// and the instance (follow.go), and load models, one at a time (model.go, standby.go, preload.go,
// bare.go, prepare.go).
//
// # The life of a lease
//
//  1. The leader nominates this node. The holder reads the clock and consents (grant.go).
//  2. The grant commits. The lease counts from that clock reading. The holder calls Promote,
//     publishes the role PRIMARY and proposes Serving (promote.go).
//  3. The holder renews through the log (renew.go), or else with every voter (failsafe.go).
//  4. The lease ends by a switchover or a stop (drain.go), a failure of the instance (trouble.go),
//     a revocation, or a lapse, which requests may outlive (pause.go).
//  5. The holder silences the instance, and then proposes Release (fence.go).
//
// # Invariants
//
//   - Promote, the role PRIMARY and a Serving record each need a lease that is valid at that
//     moment, by a clock that also runs while the host is suspended.
//   - leaseStart (q in package election) is read before a nomination is answered or a renewal is
//     sent. It is used only once the grant or renewal has committed, or every voter has promised.
//   - A grant is taken up only if this process consented to its nomination.
//   - Once the holder has ended a lease, it never acts under that epoch again.
//   - Release is proposed, and a Fence is confirmed, only after the instance has been silenced:
//     demoted, killed, certainly gone, or unresponsive past the end of every lease that it was told
//     to time. If the gate is the fence (Requests.Fences), the role STANDBY silences it, because the
//     gate cancels its requests.
//
// # Restarts
//
// Consents do not survive a restart. If the group's record still names this node, no process can
// act under its epoch: the data directory's lock proves that the former process is gone, this one
// never takes the epoch up, and no other node holds it. Only the instance may still act. So the
// holder demotes it and releases the epoch, which spares the group the rest of the lease. If the
// data directory came from another host, the old instance is out of reach and the lease must
// expire.
//
// A reload is no exception: the old process releases its epoch, and the leader grants a new one to
// the next. A reload.LeaseTable shows that lease to the old process's gate.
package holder
