// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"time"

	"github.com/hastate/hastate/internal/gate/exchange"
)

// AwaitPrefillProbes waits until the gate knows what the servers of its streams can continue.
func (g *Gate) AwaitPrefillProbes() {
	g.probes.Wait()
}

// HoldTimeSpent returns how much of its hold time the request of an attempt has used.
func HoldTimeSpent(attempt *exchange.Attempt) time.Duration {
	return attempt.Request.Owner.(*call).budget.State().Held
}
