// SPDX-License-Identifier: Apache-2.0

package client

import (
	"cmp"
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// WithEpoch returns the same sessions, bound to an epoch. Every write carries it in place of the
// request's own, and fails with hastate.ErrFenced once that epoch is over. 0 removes the binding.
func (s *Sessions) WithEpoch(epoch uint64) *Sessions {
	bound := *s
	bound.epoch = epoch
	return &bound
}

// WriteGuard ties writes to a lease. Package server provides one with Lease.Sessions.
type WriteGuard interface {
	// BeforeWrite returns an error if the write must not be sent.
	BeforeWrite() error
	// Fenced is called with a write's hastate.ErrFenced before the caller gets it.
	Fenced(err error)
}

// WithGuard returns the same sessions, with a guard for their writes.
func (s *Sessions) WithGuard(guard WriteGuard) *Sessions {
	guarded := *s
	guarded.guard = guard
	return &guarded
}

// prepare checks that operations may be sent, and encodes them.
func (s *Sessions) prepare(ops []*pb.SessionOp) ([]byte, error) {
	if s.err != nil {
		return nil, s.err
	}
	if err := s.mayWrite(); err != nil {
		return nil, err
	}
	return s.encode(ops)
}

// mayWrite asks the guard, if there is one.
func (s *Sessions) mayWrite() error {
	if s.guard == nil {
		return nil
	}
	return s.guard.BeforeWrite()
}

// reportFenced tells a guard, which may be nil, if a write was fenced.
func reportFenced(guard WriteGuard, err error) {
	if guard != nil && errors.Is(err, hastate.ErrFenced) {
		guard.Fenced(err)
	}
}

// withToken returns a checked operation with its fencing token where nodes of every release read
// it. The caller's operation is not changed.
func (s *Sessions) withToken(op *pb.SessionOp) *pb.SessionOp {
	epoch := cmp.Or(s.epoch, op.GetPut().GetEpoch())
	if epoch == 0 {
		return op
	}
	op = proto.CloneOf(op)
	switch o := op.GetOp().(type) {
	case *pb.SessionOp_Put:
		o.Put.Session.Epoch = epoch
		o.Put.Epoch = 0
	case *pb.SessionOp_Append:
		o.Append.Epoch = epoch
	case *pb.SessionOp_Delete:
		o.Delete.Epoch = epoch
	case *pb.SessionOp_Touch:
		o.Touch.Epoch = epoch
	}
	return op
}
