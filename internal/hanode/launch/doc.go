// SPDX-License-Identifier: Apache-2.0

// Package launch runs clusters of real processes on this machine, for the demo, the process tests,
// the soak and the benchmarks.
//
// Processes owns any set of programs. A Host has the addresses, the data directory and the
// arguments of one node. A Cluster combines the two with a client, and waits for a leader or a
// primary.
package launch
