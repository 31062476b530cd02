// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientside/pool"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// raceStalled starts hedges for the requests at a server that has stalled.
// others are the servers that work.
func (g *Gate) raceStalled(
	members *pool.Pool,
	running []*exchange.Attempt,
	now time.Time,
	report balance.Report,
	others []balance.Server,
) {
	var largestAnswered int64
	for _, other := range others {
		largestAnswered = max(largestAnswered, other.LargestAnswered)
	}
	g.race(running, now, attempts.Stalled, raceTerms{
		minWait:     longWait, // another engine of the server may work
		mayWait:     true,
		canContinue: members.CanContinue(report, others),
		stays: func(attempt *exchange.Attempt) bool {
			return mayBeCause(attempt, report) && balance.IsUnusuallyLarge(attempt.Request.Length, largestAnswered)
		},
	})
}

// raceOvertaken starts hedges for the requests that a working server passes over. Those take only free
// slots, because that server may only be full. working may include it.
func (g *Gate) raceOvertaken(
	members *pool.Pool,
	running []*exchange.Attempt,
	now time.Time,
	server balance.Server,
	working []balance.Server,
) {
	others := slices.DeleteFunc(working, func(s balance.Server) bool { return s.Node == server.Node || s.Queued > 0 })
	g.race(running, now, attempts.Stalled, raceTerms{
		minWait: longWait,
		hasRoom: len(others) > 0 && members.HasRoom(others),
		stays: func(attempt *exchange.Attempt) bool {
			return attempt.Outputs() > 0 || !server.Overtaken.Has(attempt.Request.ID)
		},
	})
}

// mayBeCause reports whether a stalled server may be working on an attempt, which would stall the next
// server too.
func mayBeCause(attempt *exchange.Attempt, report balance.Report) bool {
	// Other requests may have the same ID, such as the gate's own for this stream.
	return attempt.Outputs() == 0 && report.Causes.Has(attempt.Request.ID)
}
