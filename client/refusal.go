// SPDX-License-Identifier: Apache-2.0

package client

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/security/auth"
)

// refuses tells an error with which an endpoint may be alone: another program has its
// address by now, or a proxy in front of it has lost its routes for a
// moment (gRPC makes such codes of 401, 403 and 404). Nothing was done.
func refuses(err error) bool {
	switch status.Code(err) {
	case codes.PermissionDenied, codes.Unauthenticated, codes.Unimplemented:
		return !auth.Denied(err)
	}
	return false
}

// refusals are the endpoints whose last word, in one call or watch, was a refusal.
type refusals map[*endpoint]struct{}

// final takes in how an endpoint has ended a call or a stream. It reports whether no other
// endpoint and no waiting can mend that: all refuse, or it was asked wrongly.
func (r refusals) final(p *pool, ep *endpoint, err error) bool {
	if !refuses(err) {
		delete(r, ep)
		return lasting(err)
	}
	r[ep] = struct{}{}
	if !p.within(r) {
		return false
	}
	clear(r) // who asks again asks all again
	return true
}

// alone gives the refusal of one endpoint the code of one that is down: a caller must not
// take it for the cluster's.
func alone(ep *endpoint, err error) error {
	if !refuses(err) {
		return err
	}
	return status.Errorf(codes.Unavailable, "%s refused a request that other nodes may accept: %v", ep.addr, err)
}
