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
