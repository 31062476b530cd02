// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// sanitizeModel cleans and truncates a server's description of its model for a replicated record.
func sanitizeModel(model *pb.ModelRef) *pb.ModelRef {
	if model == nil {
		return nil
	}
	return &pb.ModelRef{
		Name:    input.Clean(model.GetName(), hastate.MaxNameBytes),
		Version: input.Clean(model.GetVersion(), hastate.MaxNameBytes),
		Digest:  input.Clean(model.GetDigest(), hastate.MaxNameBytes),
	}
}

// stateName returns a state as messages spell it, such as "ready".
func stateName(state pb.InstanceState) string {
	const prefix = "INSTANCE_STATE_"
	return strings.ToLower(strings.TrimPrefix(state.String(), prefix))
}
