// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// cutModel makes what a server says of its model acceptable in a replicated record.
func cutModel(m *pb.ModelRef) *pb.ModelRef {
	if m == nil {
		return nil
	}
	return &pb.ModelRef{
		Name:    input.Clean(m.GetName(), hastate.MaxNameBytes),
		Version: input.Clean(m.GetVersion(), hastate.MaxNameBytes),
		Digest:  input.Clean(m.GetDigest(), hastate.MaxNameBytes),
	}
}
