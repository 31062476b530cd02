// SPDX-License-Identifier: Apache-2.0

// Package fsm stores and serves the replicated state of hastate. What a command does to
// the state is decided by package internal/state, which is deterministic.
//
// Machine is the state machine that Raft drives, and its storage engine. New records are
// kept in memory, over a bbolt file. One goroutine, owned by the Machine,
// writes them to the file from time to time, in one synced transaction together
// with the log index that they include. The Raft log is the write-ahead log:
// after a crash the entries above that index are applied again and those at or
// below it are skipped.
//
// Records that a Machine gives out are shared and never changed after they
// were published: callers keep them, and clone before they change one.
//
// This package is not a supported API: use packages node and client.
package fsm
