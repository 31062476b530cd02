// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"maps"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (n *fakeNode) OpenClient(context.Context, *pb.OpenClientRequest) (*pb.OpenClientResponse, error) {
	return &pb.OpenClientResponse{Header: n.header(), Client: 1, Window: 16, IdleMs: 60_000}, nil
}

func (n *fakeNode) Pipeline(stream grpc.BidiStreamingServer[pb.PipelineRequest, pb.PipelineResponse]) error {
	for {
		msg, err := stream.Recv()
		if err != nil {
			return err
		}
		resp := &pb.PipelineResponse{Header: n.header()}
		for _, item := range msg.GetItems() {
			if item.GetGet() == nil {
				resp.Results = append(resp.Results, n.apply(item))
				continue
			}
			found, err := n.Get(stream.Context(), item.GetGet())
			result := &pb.PipelineResult{Id: item.GetId(), Get: found}
			refuse(result, err)
			resp.Results = append(resp.Results, result)
		}
		if err := stream.Send(resp); err != nil {
			return err
		}
	}
}

func (n *fakeNode) apply(item *pb.PipelineItem) *pb.PipelineResult {
	n.mu.Lock()
	defer n.mu.Unlock()
	result := &pb.PipelineResult{Id: item.GetId()}
	for _, op := range item.GetOps() {
		n.revision++
		r, err := n.applyOp(op)
		if err != nil {
			refuse(result, err)
			return result
		}
		r.Revision = n.revision
		result.Results = append(result.Results, r)
	}
	return result
}

// refuse puts an error into a result.
func refuse(result *pb.PipelineResult, err error) {
	st := status.Convert(hastate.ToStatus(err))
	result.Code, result.Message = uint32(st.Code()), st.Message()
	for _, d := range st.Proto().GetDetails() {
		raw, _ := proto.Marshal(d)
		result.Details = append(result.Details, raw)
	}
}

func (n *fakeNode) applyOp(op *pb.SessionOp) (*pb.SessionOpResult, error) {
	switch o := op.GetOp().(type) {
	case *pb.SessionOp_Put:
		s := o.Put.GetSession()
		if _, ok := n.sessions[s.GetId()]; ok && o.Put.GetIfAbsent() {
			return nil, &hastate.ConflictError{
				Key:             "chat/" + s.GetId(),
				CurrentRevision: n.sessions[s.GetId()].GetRevision(),
				Reason:          "it exists",
			}
		}
		s.Revision = n.revision
		n.sessions[s.GetId()] = s
		return &pb.SessionOpResult{EndOffset: uint64(len(s.GetValue()))}, nil
	case *pb.SessionOp_Append:
		s := n.sessions[o.Append.GetId()]
		if s == nil {
			s = &pb.Session{Group: o.Append.GetGroup(), Id: o.Append.GetId()}
			n.sessions[s.Id] = s
		}
		if o.Append.GetOffset() != uint64(len(s.GetValue())) {
			return nil, &hastate.ConflictError{
				Key:           "chat/" + s.GetId(),
				CurrentOffset: uint64(len(s.GetValue())),
				Reason:        "the offset is not the end",
			}
		}
		if len(o.Append.GetLabels()) > 0 {
			s.Labels = o.Append.GetLabels()
		}
		s.Value = append(slices.Clone(s.Value), o.Append.GetData()...)
		return &pb.SessionOpResult{EndOffset: uint64(len(s.GetValue()))}, nil
	case *pb.SessionOp_Delete:
		_, ok := n.sessions[o.Delete.GetId()]
		delete(n.sessions, o.Delete.GetId())
		return &pb.SessionOpResult{Deleted: ok}, nil
	}
	return nil, hastate.ErrInvalid
}

func (n *fakeNode) Get(_ context.Context, req *pb.GetRequest) (*pb.GetResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	s, ok := n.sessions[req.GetId()]
	if !ok {
		return nil, n.trouble("missing")
	}
	tail := proto.CloneOf(s)
	tail.BaseOffset = min(req.GetOffset(), uint64(len(s.GetValue())))
	tail.Value = tail.GetValue()[tail.GetBaseOffset():]
	return &pb.GetResponse{Header: n.header(), Session: tail}, nil
}

func (n *fakeNode) List(_ context.Context, req *pb.ListRequest) (*pb.ListResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	resp := &pb.ListResponse{Header: n.header()}
	for _, id := range slices.Sorted(maps.Keys(n.sessions)) {
		if strings.HasPrefix(id, req.GetPrefix()) && id > req.GetPageToken() {
			if len(resp.Sessions) == int(req.GetPageSize()) {
				resp.NextPageToken = resp.Sessions[len(resp.Sessions)-1].GetId()
				break
			}
			s := proto.CloneOf(n.sessions[id])
			if req.GetKeysOnly() {
				s.Value = nil
			}
			resp.Sessions = append(resp.Sessions, s)
		}
	}
	return resp, nil
}

// selected returns the sessions with a prefix and labels, in order of id.
func (n *fakeNode) selected(prefix string, labels map[string]string) (sessions []*pb.Session) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(n.sessions)) {
		matches := strings.HasPrefix(id, prefix)
		for key, value := range labels {
			matches = matches && n.sessions[id].GetLabels()[key] == value
		}
		if matches {
			sessions = append(sessions, proto.CloneOf(n.sessions[id]))
		}
	}
	return sessions
}

// Find begins with an empty page.
func (n *fakeNode) Find(_ context.Context, req *pb.FindRequest) (*pb.FindResponse, error) {
	if req.GetPageToken() == "" {
		return &pb.FindResponse{Header: n.header(), NextPageToken: "rest"}, nil
	}
	return &pb.FindResponse{Header: n.header(), Sessions: n.selected(req.GetPrefix(), req.GetLabels())}, nil
}

// Count counts one session in each part.
func (n *fakeNode) Count(_ context.Context, req *pb.CountRequest) (*pb.CountResponse, error) {
	for _, s := range n.selected(req.GetPrefix(), req.GetLabels()) {
		if s.GetId() > req.GetPageToken() {
			size := uint64(len(s.GetValue()))
			return &pb.CountResponse{Header: n.header(), Sessions: 1, Bytes: size, NextPageToken: s.GetId()}, nil
		}
	}
	return &pb.CountResponse{Header: n.header()}, nil
}

// DeletePrefix deletes one session in each part.
func (n *fakeNode) DeletePrefix(_ context.Context, req *pb.DeletePrefixRequest) (*pb.DeletePrefixResponse, error) {
	resp := &pb.DeletePrefixResponse{Header: n.header()}
	if sessions := n.selected(req.GetPrefix(), nil); len(sessions) > 0 {
		n.mu.Lock()
		defer n.mu.Unlock()
		resp.Deleted = 1
		resp.NextPageToken = sessions[0].GetId()
		delete(n.sessions, sessions[0].GetId())
	}
	return resp, nil
}

func (n *fakeNode) SharedWatch(stream grpc.BidiStreamingServer[pb.SharedWatchRequest, pb.SharedWatchResponse]) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	ids := []uint64{req.GetBegin()[0].GetId()}
	value := []byte("xyz")
	if req.GetBegin()[0].GetWatch().GetKeysOnly() {
		value = nil
	}
	err = stream.Send(&pb.SharedWatchResponse{Header: n.header(), Notices: []*pb.SharedWatchNotice{
		{
			Ids:      ids,
			Revision: 71,
			Event: &pb.SessionEvent{
				Revision: 71,
				Session:  &pb.Session{Group: "chat", Id: "a", Owner: "n1", Value: value, Revision: 71},
			},
		},
		{
			Ids:      ids,
			Revision: 72,
			Event: &pb.SessionEvent{
				Revision: 72,
				Session:  &pb.Session{Group: "chat", Id: "a"},
				Deleted:  true,
				Expired:  true,
			},
		},
	}})
	if err != nil {
		return err
	}
	<-stream.Context().Done()
	return stream.Context().Err() // as a node does: a watch has no end of its own
}
