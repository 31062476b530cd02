// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	"google.golang.org/grpc/peer"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// endpoints lists the voters' addresses that the caller can use.
func (s *Services) endpoints(ctx context.Context) (addresses []string) {
	for _, m := range s.cfg.Membership.Members() {
		usable := !onLoopback(m.GetAddress()) || callerOnLoopback(ctx)
		if m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER && usable {
			addresses = append(addresses, m.GetAddress())
		}
	}
	return addresses
}

func callerOnLoopback(ctx context.Context) bool {
	caller, ok := peer.FromContext(ctx)
	return ok && onLoopback(caller.Addr.String())
}
