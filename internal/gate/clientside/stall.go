// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientside/pool"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// raceStalled starts hedges for the requests at a server that is ejected for a stall.
// others are the servers that work.
func (g *Gate) raceStalled(
	members *pool.Pool,
	running []*exchange.Attempt,
	now time.Time,
	report balance.Report,
	others []balance.Server,
) {
	g.race(running, now, attempts.Stalled, raceTerms{
		minWait:     longWait, // another engine of the server may work
		mayWait:     true,
		canContinue: members.CanContinue(report, others),
		stays:       func(attempt *exchange.Attempt) bool { return mayBeCause(attempt, report) },
	})
}

// mayBeCause reports whether a stalled server may be working on an attempt, which would stall the next
// server too.
func mayBeCause(attempt *exchange.Attempt, report balance.Report) bool {
	// Other requests may have the same ID, such as the gate's own for this stream.
	return attempt.Outputs() == 0 && (report.OnlyStreams || report.Causes.Has(attempt.Request.ID))
}
