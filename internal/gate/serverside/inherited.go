// SPDX-License-Identifier: Apache-2.0

package serverside

// inherited estimates the requests that the server had when this process began, as after a reload:
// see Server.KeepsBalanced. Only the server's gauges show them. The estimates never grow.
type inherited struct {
	// measured is set after the first reading.
	measured bool
	// atMost is how many the server can still have. The gate's later requests are not subtracted,
	// because the gauges may not show them yet.
	atMost int
	// queued is how many seem to be in its queue.
	queued int
}

// observe takes the server's status, and the number of this gate's requests there.
func (i *inherited) observe(status InstanceStatus, own int) {
	shown := status.Running + status.Queued
	unknown := max(0, shown-own)
	if !i.measured && status.Steps > 0 {
		*i = inherited{measured: true, atMost: unknown, queued: status.Queued}
	}
	i.atMost = min(i.atMost, shown)
	i.queued = min(i.queued, status.Queued, unknown)
}
