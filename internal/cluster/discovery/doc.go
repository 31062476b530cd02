// SPDX-License-Identifier: Apache-2.0

// Package discovery finds a node's cluster and keeps track of its peers. It bootstraps or joins,
// decides whether a node without data may take part in Raft, follows peers that change their
// address, and suspends a node whose ID is in use elsewhere. A node has one Discovery.
//
// Nearly everything rests on one RPC, Hello, in which two nodes describe themselves (hello.go,
// trust.go). A survey sends it to addresses: the join list, the members' last addresses, and those
// that the responses name (survey.go, dial.go, search_conns.go). The exchange sends it to members
// by their ID, over the Raft transport's connections (exchange.go).
//
// A greeting is a node's description of itself in either direction of a Hello. An admission number
// is given to a node when it joins: of two nodes with one ID, the one with the lower number was
// removed. A generation identifies a recovery from quorum loss ('hactl recover').
//
// # Entering a cluster
//
// Enter repeats surveys until the node has a Raft log (join.go):
//
//   - If a response comes from an existing cluster, the node asks its leader to join.
//   - Otherwise, nodes with --bootstrap-expect, the founders, wait until exactly that many see each
//     other. The one with the smallest ID writes the first configuration (bootstrap.go), or
//     restores a backup (restore.go). Any sign of an existing cluster prevents that
//     (existing_clusters.go).
//
// Until it is admitted in one of these ways, a node refuses Raft requests, because it may be a
// voter that has lost its disk (admission.go).
//
// A node with data keeps surveying whenever a leader or a member is missing (rediscover.go). If a
// peer objects to its ID or its data, it is suspended instead of exiting, because the peer may be
// wrong. So is a node that a recovery has left out (former_members.go).
//
// A peer that is too old is refused: Hello stops or suspends it, a node without data waits for its
// upgrade, and a node that is being upgraded does not start beside it (older_members.go).
//
// # Staying in touch
//
// Exchange greets the node's contacts once a second. In a small cluster those are all members. With
// more than five replicas the cluster is a star: a replica, or spoke, greets only its hubs
// (contacts.go), whose responses carry a directory of the other replicas (directory.go).
// FollowMembers saves the members' addresses for the next start (addresses.go). The remaining files
// find causes for status: handshakes.go, unreachable.go and foreign_nodes.go.
//
// # Concurrency
//
// The node runs Enter, Exchange, FollowMembers and CheckHandshakes in a goroutine each, and gRPC
// calls Hello concurrently. Discovery.mu guards what is known of the peers. The smaller parts have
// their own locks, of which only ownDirectory.mu is held while Discovery.mu is taken.
package discovery
