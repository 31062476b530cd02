// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"testing"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestDeletePrefix_InPartsOrAtOnce(t *testing.T) {
	const batches = partSteps + 1
	service := pb.NewSessionServiceClient(newMachineRig(t).conn)
	ctx := timed(t)
	for _, prefix := range []string{"a/", "b/", "b0"} {
		for batch := range batches {
			ops := make([]*pb.SessionOp, hastate.MaxBatchOps)
			for i := range ops {
				session := &pb.Session{Id: fmt.Sprint(prefix, batch, "-", i)}
				ops[i] = &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: session}}}
			}
			if _, err := service.Batch(ctx, &pb.BatchRequest{Ops: ops}); err != nil {
				t.Fatal(err)
			}
		}
	}
	const each = batches * hastate.MaxBatchOps

	_, err := service.DeletePrefix(ctx, &pb.DeletePrefixRequest{})
	wantIs(t, err, hastate.ErrInvalid)
	_, err = service.DeletePrefix(ctx, &pb.DeletePrefixRequest{Prefix: "a/", Epoch: 7})
	wantIs(t, err, hastate.ErrFenced)

	whole, err := service.DeletePrefix(ctx, &pb.DeletePrefixRequest{Prefix: "a/"})
	if err != nil || whole.GetDeleted() != each || whole.GetNextPageToken() != "" {
		t.Errorf("at once: %v, %v", whole, err)
	}
	begun, err := service.DeletePrefix(ctx, &pb.DeletePrefixRequest{Prefix: "b/", Paged: true})
	if err != nil || begun.GetNextPageToken() == "" {
		t.Fatalf("the first part: %v, %v", begun, err)
	}
	rest, err := service.DeletePrefix(ctx, &pb.DeletePrefixRequest{Prefix: "b/", PageToken: begun.GetNextPageToken()})
	if err != nil || begun.GetDeleted()+rest.GetDeleted() != each {
		t.Errorf("%v and then %v, %v", begun, rest, err)
	}
	for _, prefix := range []string{"", "b"} {
		if left, err := service.Count(ctx, &pb.CountRequest{Prefix: prefix}); err != nil || left.GetSessions() != each {
			t.Errorf("left with the prefix %q: %v, %v", prefix, left, err)
		}
	}
}
