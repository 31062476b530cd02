// SPDX-License-Identifier: Apache-2.0

package headline

import (
	"slices"

	"github.com/hastate/hastate/internal/api/appgate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// silentGateOf returns a silent application gate that had requests for a group, or nil.
func silentGateOf(group string, st *pb.StatusResponse) *pb.AppGateStatus {
	for _, gate := range unreplacedGates(st) {
		if gate.GetTraffic().GetByGroup()[group] != nil {
			return gate
		}
	}
	return nil
}

// unreplacedGates returns the silent application gates whose clients may have no other. A new
// container has a new name, so any gate with the same certificate that has started since may be the
// replacement.
func unreplacedGates(st *pb.StatusResponse) []*pb.AppGateStatus {
	return slices.DeleteFunc(slices.Clone(st.GetSilentAppGates()), func(silent *pb.AppGateStatus) bool {
		return slices.ContainsFunc(st.GetAppGates(), func(other *pb.AppGateStatus) bool {
			return other.GetCertificateId() == silent.GetCertificateId() && appgate.StartedAfter(other, silent)
		})
	})
}
