// SPDX-License-Identifier: Apache-2.0

package state

import pb "github.com/hastate/hastate/proto/hastate/v1"

// trackFailsafe counts the time since the last renewal in the log as uptime.
func (s *State) trackFailsafe(e Env, g *pb.Group) {
	if r := s.recorder(g); r != nil && r.SinceUnixMs != 0 && (r.Cause == 0 || keepsLease(r.Cause)) {
		r.SeenUnixMs = max(r.SeenUnixMs, e.Wall)
		r.store(g.GetEpoch())
	}
}

// trackPause records, as one outage, the pauses that began and ended while nothing could commit.
func (s *State) trackPause(e Env, g *pb.Group, renewal *pb.RenewBatch_Item) {
	if renewal.GetPausedMs() == 0 {
		return
	}
	r := s.recorder(g)
	if r == nil || r.SinceUnixMs == 0 || renewal.GetPausedMs() <= r.PausedMs {
		return
	}
	if !keepsLease(r.Cause) { // an outage that a reported expiry has opened is the same one
		length := measured(renewal.GetPausedMs() - r.PausedMs)
		start := max(e.Wall-measured(renewal.GetResumedAgoMs())-length, r.SinceUnixMs)
		end := max(start, min(start+length, e.Wall))
		r.Cause = 0
		r.end(start)
		r.begin(start, causeNoQuorum)
		r.end(end)
		r.begin(end, 0)
		r.SeenUnixMs = max(end, e.Wall)
	}
	r.PausedMs = renewal.GetPausedMs()
	r.store(g.GetEpoch())
}

// trackUnlogged records the uptime and the pauses that the holder had no chance to report. It
// returns false unless the holder has outlived its last renewal in the log.
func (s *State) trackUnlogged(e Env, g *pb.Group, evidence *pb.LossEvidence) bool {
	ago := evidence.GetServedAgoMs()
	if ago == 0 || g.GetPhase() != serving {
		return false
	}
	e.Wall -= measured(ago)
	if r := s.recorder(g); r == nil || e.Wall <= r.SeenUnixMs+int64(g.GetTtlMs()) {
		return false
	}
	s.trackPause(e, g, &pb.RenewBatch_Item{
		PausedMs:     evidence.GetPausedMs(),
		ResumedAgoMs: max(evidence.GetResumedAgoMs(), ago) - ago,
	})
	s.trackFailsafe(e, g)
	return true
}
