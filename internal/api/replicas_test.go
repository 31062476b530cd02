// SPDX-License-Identifier: Apache-2.0

package api

import (
	"github.com/hastate/hastate/internal/primary/eligibility"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The fake cluster has no replicas. TestSite in testcluster has them.
func (memberSide) OffSite() eligibility.OffSite { return nil }
func (memberSide) ReplicaLag() []*pb.ReplicaLag { return nil }
func (memberSide) DeadVoterWarnings() []string  { return nil }
