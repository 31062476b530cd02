// SPDX-License-Identifier: Apache-2.0

package api

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Before a node has joined, it does not know whether roles are enforced.
func TestWhoAmI_UnavailableBeforeTheNodeHasJoined(t *testing.T) {
	_, err := pb.NewAuthServiceClient(newMachineRig(t).conn).WhoAmI(timed(t), &pb.WhoAmIRequest{})
	if status.Code(err) != codes.Unavailable {
		t.Errorf("got %v, want Unavailable", err)
	}
}
