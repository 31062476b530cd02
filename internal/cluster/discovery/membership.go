// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"

	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/peerpb"
)

// Membership wraps the leader's Join. It refuses a replaced node, and numbers each admission.
type Membership struct {
	*member.Membership
	discovery *Discovery
}

// Join admits a node, unless another has taken its ID.
func (m Membership) Join(ctx context.Context, req *peerpb.JoinRequest) (*peerpb.JoinResponse, error) {
	// A node that comes with data may have been removed, and its ID given to another.
	if !req.GetEmpty() {
		err := m.discovery.checkReplaced(&peerpb.HelloRequest{
			NodeId:    req.GetNodeId(),
			ClusterId: m.discovery.identity.ClusterID(),
			Admission: req.GetAdmission(),
		})
		if err != nil {
			return nil, err
		}
	}
	reply, err := m.Membership.Join(ctx, req)
	if err != nil {
		return reply, err
	}

	// The applied index serves as the admission number. It includes this admission, so it is higher
	// than any earlier number for the same ID.
	reply.Admission, _ = m.discovery.machine.Applied()
	reply.Generation = m.discovery.cfg.Generation.Current()
	return reply, nil
}

// Membership wraps the leader's side of a join.
func (d *Discovery) Membership(inner *member.Membership) Membership {
	return Membership{Membership: inner, discovery: d}
}
