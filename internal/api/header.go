// SPDX-License-Identifier: Apache-2.0

package api

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ClusterID implements rpc.API.
func (s *Services) ClusterID() string { return s.cfg.State.ClusterID() }

// FillHeader sets the header of a reply that has the field and no header yet: a
// reply of the leader that is passed on keeps the leader's.
func (s *Services) FillHeader(m any) {
	msg, ok := m.(proto.Message)
	if !ok {
		return
	}
	r := msg.ProtoReflect()
	field := r.Descriptor().Fields().ByName("header")
	if field == nil || field.Message() == nil || field.Message().FullName() != headerName || r.Has(field) {
		return
	}
	r.Set(field, protoreflect.ValueOfMessage((&pb.ReplyHeader{
		ClusterId: s.cfg.State.ClusterID(),
		NodeId:    s.cfg.NodeID,
		Term:      s.cfg.Raft.CurrentTerm(),
		Revision:  s.cfg.State.Revision(),
	}).ProtoReflect()))
}

var headerName = (&pb.ReplyHeader{}).ProtoReflect().Descriptor().FullName()
