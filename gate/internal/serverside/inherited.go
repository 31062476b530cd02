// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
)

// inherited estimates the server's requests that belong to the node's previous process: see
// Gate.KeepUnstreamed. Only the server's gauges show them. The estimates never grow, so that gauges
// which lag do not add to them.
type inherited struct {
	// measured is set after the first reading.
	measured bool
	// count is how many the server has, and queued how many of them may be in its queue.
	count  int
	queued int
}

// observe takes the server's status, and the number of this gate's requests there.
func (i *inherited) observe(status InstanceStatus, own int) {
	unknown := max(0, status.Running+status.Queued-own)
	if !i.measured && status.Steps > 0 {
		*i = inherited{measured: true, count: unknown, queued: status.Queued}
	}
	i.count = min(i.count, unknown)
	i.queued = min(i.queued, status.Queued, i.count)
}

// observeInherited returns how many inherited requests the server has. The caller holds slots.mu.
func (s *Server) observeInherited(now time.Time, status InstanceStatus, report *balance.Report) int {
	inherited := &s.slots.inherited
	inherited.observe(status, report.Running)

	// Their models are not known, so they may be waiting for an adapter.
	if inherited.queued > 0 && report.ListsSeveral() {
		s.slots.lastMixed = now
	}
	return inherited.count
}
