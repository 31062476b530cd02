// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"context"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The sessions of auth.FleetGroup describe the hosts as they are now: their revision, their drains
// and their client keys. A restore changes no host, so the leader writes those sessions back after it.

// writeBackTimeout limits the writing of those sessions.
const writeBackTimeout = time.Minute

// fleetRecords returns the sessions of auth.FleetGroup.
func (a *Archives) fleetRecords() ([]*pb.Session, error) {
	var records []*pb.Session
	query := fsm.SessionQuery{Group: auth.FleetGroup}
	for {
		page, err := a.Dir.State.Sessions(query)
		if err != nil {
			return nil, err
		}
		records = append(records, page.Sessions...)
		if page.Next == "" {
			return records, nil
		}
		query.After = page.Next
	}
}

// writeBack replaces the restored fleet records with those from before the restore. It keeps the
// backup's removed keys, which a cluster that replaces a lost one does not know.
func (a *Archives) writeBack(ctx context.Context, before []*pb.Session) error {
	restored, err := a.fleetRecords()
	if err != nil {
		return err
	}

	var ops []*pb.SessionOp
	existed := map[string]bool{}
	for _, record := range before {
		existed[record.GetId()] = true
		put := &pb.PutRequest{Session: &pb.Session{
			Group:  auth.FleetGroup,
			Id:     record.GetId(),
			Owner:  record.GetOwner(),
			Value:  record.GetValue(),
			Labels: record.GetLabels(),
			TtlMs:  record.GetTtlMs(),
		}}
		ops = append(ops, &pb.SessionOp{Op: &pb.SessionOp_Put{Put: put}})
	}
	for _, record := range restored {
		if !existed[record.GetId()] && !strings.HasPrefix(record.GetId(), auth.RemovedKeyPrefix) {
			remove := &pb.DeleteRequest{Group: auth.FleetGroup, Id: record.GetId()}
			ops = append(ops, &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: remove}})
		}
	}

	// The restore has happened, so this goes on even if its caller has left.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeBackTimeout)
	defer cancel()
	// Each has a command of its own, because together they could exceed the size of one.
	for _, op := range ops {
		command := &pb.Command{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: []*pb.SessionOp{op}}}}
		result, err := a.Propose(ctx, command)
		if err == nil {
			err = hastate.FromResult(result, auth.FleetGroup, 0)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
