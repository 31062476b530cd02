// SPDX-License-Identifier: Apache-2.0

package node

import (
	"time"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/observe/availability"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// openAvailability adds the service and the task behind "hactl availability".
func (n *Node) openAvailability() {
	pb.RegisterAvailabilityServiceServer(n.grpcServer, availability.Server{State: n.machine, Read: n.reads.Read, Now: time.Now})
	n.tasks.Add(tasks.LeaderOptional, "record expired leases", availability.ExpiryReporter{State: n.machine, Expired: n.services.RunOut, Propose: n.proposer.Propose}.Run)
}
