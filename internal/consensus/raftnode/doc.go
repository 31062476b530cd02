// SPDX-License-Identifier: Apache-2.0

// Package raftnode runs hashicorp/raft over a data directory and the transport. It holds the
// adapters and workarounds that this takes: election timing, log compaction by size, the leader's
// barrier and the stall watchdog.
//
// # Assumptions about hashicorp/raft v1.8.0
//
// The library does not promise these. Review them before upgrading it. Each names its test, with
// the directory if that is not this one.
//
//   - NewRaft saves the term, under the key "CurrentTerm", then scans the log, and calls
//     SetHeartbeatHandler last (TestAssume_StartOrder). The scan needs no command data
//     (TestEntryLog_WholeEntriesAfterTheScan).
//   - NewRaft panics on the caller's goroutine if it cannot save the term
//     (TestOpen_TheFirstTermCannotBeSaved) or read an entry (node TestOpen_RaftFindsDamage).
//   - Later terms are saved by a goroutine that may exit after Shutdown (testcluster
//     TestTermCannotBeSaved).
//   - With NoSnapshotRestoreOnStart, a snapshot on disk counts as applied
//     (TestAssume_SnapshotCountsAsApplied).
//   - Lowering HeartbeatTimeout through ReloadConfig fires a follower's timer
//     (TestAssume_ReloadFiresTheTimer).
//   - A follower refuses pre-votes until it has given up its leader, and the messages that the
//     logger matches keep their wording (TestAssume_PreVotes).
//   - Observer filters run synchronously when the state changes (TestAssume_ObserverIsSynchronous).
//   - An empty command reaches the state machine, and Raft's own barrier does not
//     (TestAssume_Barrier).
//   - A leader sends a snapshot only if it lacks an entry, even to a follower that refuses its
//     whole log (testcluster TestArchive_LeaderLostInARestore).
//   - A leader whose log write hangs keeps sending heartbeats, raft#503
//     (testcluster TestStall_WithoutTheWatchdogNobodyLeads).
//
// Other packages work around these known bugs:
//
//   - raft#612, a rejected append wedges the pipeline (transport TestClusterPipelineIsNotWedged).
//   - raft#695, the heartbeat fast path races with the main loop (transport
//     TestHeartbeatsGoToTheConsumer).
//   - raft#696, a leadership transfer can stay in progress (internal/consensus/propose
//     TestBatcher_TransferStuck).
//   - raft#697, a divergent log tail survives a snapshot (snapshot TestADivergentTailDoesNotLoop).
//
// RestoreCommittedLogs stays off. With it, NewRaft replays the log before the state machine's
// goroutine runs, so a long log blocks it, and it skips the configurations that it has replayed.
//
// ADR 16 covers the appends that the transport sends itself.
package raftnode
