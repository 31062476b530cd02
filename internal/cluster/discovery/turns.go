// SPDX-License-Identifier: Apache-2.0

package discovery

// perRound covers all other nodes of a small cluster.
const perRound = 7

// InTurn reports whether item i of n is due in a round of a repeated check. Only a few are due in
// each round, so that a node's work does not grow with its cluster.
func InTurn(round, i, n int) bool { return (round+i)%((n+perRound-1)/perRound) == 0 }
