// SPDX-License-Identifier: Apache-2.0

// Package node assembles one hanode from the data directory, Raft, discovery, the lease holder
// beside each instance, the leader's coordinator, the gate, the API and the HTTP port. Open binds
// and opens synchronously, Run runs all tasks until its context ends, and Close releases what Open
// took.
//
// This package is a supported API: a Go program may embed a node. Config.Clock, Config.Faults and
// the methods that expose a node's parts (Machine, Raft, Holder and Hello) are for tests.
package node
