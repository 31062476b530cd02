// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// announcementTTL is how long the session stays whose write is audited. Only the write matters.
const announcementTTL = time.Minute

// audit enters an apply into the audit trail, if it has something to do.
func (r *Run) audit(ctx context.Context) {
	if len(r.Steps) > 0 {
		r.auditAs(ctx, fmt.Sprint("revision-", r.Revision.Number))
	}
}

// auditAs enters what the run does into the audit trail, under the name in the operator's certificate.
// what is ACTION-TARGET. A failure is only a warning, because no change may depend on the trail.
func (r *Run) auditAs(ctx context.Context, what string) {
	if err := r.announce(ctx, what); err != nil {
		r.report("warning: this run is not in the audit trail: " + hastate.Reason(err))
	}
}

func (r *Run) announce(ctx context.Context, what string) error {
	// The run's own connections may have been opened with a borrowed certificate.
	conn := r.cluster
	if r.identity.Load() != nil {
		fresh, err := r.dial(ctx)
		if err != nil {
			return err
		}
		defer func() { _ = fresh.Close() }()
		conn = fresh
	}

	// The request is not a stream's item, so that the node's chain of checks sees it.
	request := &pb.PutRequest{Session: &pb.Session{
		Group: auth.FleetGroup,
		Id:    auth.ApplyPrefix + what,
		TtlMs: uint64(announcementTTL.Milliseconds()),
	}}
	// On a host, the certificate is the node's.
	if r.OnHost {
		request.Session.Owner = r.Operator
	}
	_, err := call(ctx, conn, pb.NewSessionServiceClient, pb.SessionServiceClient.Put, request)
	return err
}
