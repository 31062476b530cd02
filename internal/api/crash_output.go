// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/engine/serverlog"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// getsOutput reports whether a response may have the last lines of crashed servers, which can hold a
// prompt. The caller must have asked for them, and have an operator's rights. Without a certificate,
// only a caller on this host has those.
func getsOutput(ctx context.Context, req interface{ GetWithOutput() bool }) bool {
	switch who := rpc.CallerOf(ctx).Principal(); {
	case !req.GetWithOutput():
		return false
	case who.CertID == "":
		return callerOnLoopback(ctx)
	default:
		// A certificate without a role gets this far only if it has all rights.
		return who.Role == auth.NoRole || who.Role.Includes(auth.Operator)
	}
}

// ownReport returns what only this node knows of its servers, with the events of a group unless that
// is empty.
func (s *Services) ownReport(eventsOfGroup string, withOutput bool) *peerpb.DrainsResponse {
	report := s.cfg.Holders.Drains()
	if eventsOfGroup != "" {
		report.ServerEvents = s.cfg.ServerEvents(eventsOfGroup)
	}
	if !withOutput {
		withholdOutput(report.GetServerEvents(), report.GetUptimes())
	}
	return report
}

func withholdOutput(events []*pb.ServerEvent, uptimes []*pb.ServerUptime) {
	for _, event := range events {
		serverlog.Withhold(event)
	}
	for _, uptime := range uptimes {
		serverlog.Withhold(uptime.GetLastEvent())
	}
}
