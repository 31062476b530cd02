// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"context"

	"github.com/hastate/hastate/fsm"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Server is the AuditService.
type Server struct {
	pb.UnimplementedAuditServiceServer
	State State
	// Read returns when State has every acknowledged write.
	Read func(context.Context) error
}

// ListAudit returns a page of the trail.
func (s Server) ListAudit(ctx context.Context, req *pb.ListAuditRequest) (*pb.ListAuditResponse, error) {
	if req.GetLevel() != pb.ReadLevel_READ_LEVEL_LOCAL {
		if err := s.Read(ctx); err != nil {
			return nil, err
		}
	}
	entries, next := s.State.Audit(fsm.AuditQuery{
		SinceUnixMs: req.GetSinceUnixMs(), Who: req.GetWho(), Before: req.GetBefore(), Limit: int(req.GetLimit()),
	})
	return &pb.ListAuditResponse{Entries: entries, Next: next}, nil
}
