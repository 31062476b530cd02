// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"maps"
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// groupLoads describes a gate's queues and its local servers for status.
type groupLoads struct {
	pools map[string]*pool
	local map[string]*localServer
}

func (l groupLoads) list() (loads []*pb.GroupLoad) {
	groups := slices.AppendSeq(slices.Collect(maps.Keys(l.pools)), maps.Keys(l.local))
	slices.Sort(groups)
	for _, group := range slices.Compact(groups) {
		p, b := l.pools[group], l.local[group]
		load := &pb.GroupLoad{Group: group, Balanced: p != nil}
		if p != nil {
			load.Queued = uint32(p.queue.length())
		}
		if b != nil {
			sent := b.count().Load()
			waiting := waitingOf(sent, b.status())
			report := b.report()
			load.Server = &pb.ServerLoad{
				Running: uint32(sent - waiting), Waiting: uint32(waiting), Requests: b.recent.Sum(),
				InPool: p != nil && report.Accepting && !report.Stalled && slices.Contains(p.members(), p.cfg.Node),
			}
		}
		loads = append(loads, load)
	}
	return loads
}

// waitingOf estimates how many of the requests at a server wait there. The server's own figures are as old
// as its last health check, and requests that have ended since then have made room.
func waitingOf(sent int, last InstanceStatus) int {
	return max(0, min(last.Queued, sent-max(1, last.Running)))
}

// countsForShare tells a client's request to the local server from monitoring and the probes of gates.
func (x *exchange) countsForShare(t target) bool {
	return !x.SkipsEngine && (t.balanced || t.epoch != 0 || x.asFallback || !x.peer) && (x.guest == nil || x.prefilled != "")
}
