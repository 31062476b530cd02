// SPDX-License-Identifier: Apache-2.0

// Package divergence keeps a node from serving a state that the cluster's log did not produce.
// Raft rules that out only while every disk keeps what it has acknowledged. A host that is put back
// from an older image breaks that assumption, and the members may then have two histories.
//
// Two checks find a diverged node, and in both a majority of the voters decides:
//
//   - Guard refuses a leader whose log contradicts what this node has applied. If that leader has a
//     quorum all the same, this node has diverged. Otherwise the leader steps down, and gets no
//     further vote from this node.
//   - The members compare digests of their states: after a start or a rejoin, and regularly. The
//     leader runs the comparison (round.go), and each Member judges itself. The agreed index is that
//     of an empty command, which every release applies.
//
// A diverged node withholds its state and takes no part in Raft, also after a restart (Mark). A
// repair takes its vote, moves its data aside, and lets it join as an empty replica (repair.go).
package divergence
