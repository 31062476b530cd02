// SPDX-License-Identifier: Apache-2.0

package routecheck

// perRound covers all other nodes of a small cluster.
const perRound = 7

// inTurn reports whether item i of n is due in a round of a repeated check. Only a few are due in
// each round, so that a node's work does not grow with its cluster.
func inTurn(round, i, n int) bool { return (round%n*perRound+i)%n < perRound }
