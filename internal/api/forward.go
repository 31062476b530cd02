// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
)

// fromLeader turns the answer of a call that was sent on back into what the
// leader meant. A call that ended without the leader's word may have had its
// effect.
func fromLeader(id raft.ServerID, err error) error {
	if err == nil {
		return nil
	}
	typed := hastate.FromStatus(err)
	if isNotLeader(typed) {
		return typed
	}
	st, _ := status.FromError(err)
	switch st.Code() {
	case codes.Unavailable, codes.Canceled, codes.DeadlineExceeded, codes.Unknown, codes.Internal:
		return &hastate.OutcomeUnknownError{
			Reason: fmt.Sprintf("no response from the leader %s to the forwarded request: %s", id, st.Message()),
		}
	}
	return typed
}
