// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// manyResults are messages that ask for far more bytes than they have.
type manyResults struct {
	pb.SessionService_PipelineServer
	ctx  context.Context
	left int
}

func (m *manyResults) RecvMsg(into any) error {
	m.left--
	if m.left < 0 {
		<-m.ctx.Done()
		return m.ctx.Err()
	}
	op := &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Id: "none"}}}
	ops := slices.Repeat([]*pb.SessionOp{op}, hastate.MaxBatchOps)
	msg := &pb.PipelineRequest{Items: slices.Repeat([]*pb.PipelineItem{{Id: 1, Ops: ops}}, maxPipelineItems)}
	data, err := rpc.Codec().Marshal(msg)
	if err != nil {
		return err
	}
	into.(*rpc.RawMessage).Max = hastate.MaxMessageBytes // as the chain does
	return rpc.Codec().Unmarshal(data, into)
}

// silentProposer counts operations and never answers.
type silentProposer struct {
	Proposer
	ops atomic.Int64
}

func (s *silentProposer) ProposeAsync(cmd *pb.Command, _ func(*pb.Result, error)) {
	s.ops.Add(int64(len(cmd.GetSessions().GetOps())))
}

// TestSession_PipelineResultsAreBounded: they may take far more than what was asked.
func TestSession_PipelineResultsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		asked := &silentProposer{}
		p := &pipeline{
			s:      &Services{cfg: Config{Proposer: asked}},
			stream: &manyResults{ctx: ctx, left: 3},
			wake:   make(chan struct{}, 1),
			reader: make(chan struct{}, 1),
		}
		p.room = sync.NewCond(&p.mu)
		ended := make(chan error, 1)
		go func() { ended <- p.receive() }()
		synctest.Wait()
		if n := asked.ops.Load(); n == 0 || n*resultBytes > maxPipelineBytes {
			t.Errorf("the results of %d operations may wait for a client", n)
		}
		cancel()
		p.close(true)
		<-ended
	})
}

// TestSession_StreamsOfAClientThatDoesNotRead end, so that nothing is kept for it for ever.
func TestSession_StreamsOfAClientThatDoesNotRead(t *testing.T) {
	const sessions = 100 // more than anything between the two takes
	for name, begin := range map[string]func(
		context.Context,
		pb.SessionServiceClient,
	) (receive func() error, err error){
		"pipeline": func(ctx context.Context, c pb.SessionServiceClient) (func() error, error) {
			p, err := c.Pipeline(ctx)
			if err != nil {
				return nil, err
			}
			msg := &pb.PipelineRequest{}
			for i := range sessions {
				msg.Items = append(msg.Items, &pb.PipelineItem{Id: uint64(i), Get: &pb.GetRequest{Id: "0"}})
			}
			return func() error { return p.RecvMsg(&pb.PipelineResponse{}) }, p.Send(msg)
		},
		"watch": func(ctx context.Context, c pb.SessionServiceClient) (func() error, error) {
			w, err := c.WatchSessions(ctx, &pb.WatchSessionsRequest{})
			return func() error { return w.RecvMsg(&pb.WatchSessionsResponse{}) }, err
		},
		"shared watch": func(ctx context.Context, c pb.SessionServiceClient) (func() error, error) {
			w, err := c.SharedWatch(ctx)
			if err != nil {
				return nil, err
			}
			begin := &pb.SharedWatchBegin{Id: 1, Window: maxWatchWindow, Watch: &pb.WatchSessionsRequest{}}
			return func() error { return w.RecvMsg(&pb.SharedWatchResponse{}) }, w.Send(&pb.SharedWatchRequest{
				Begin: []*pb.SharedWatchBegin{begin},
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRigWith(t, "n1", shortStall)
			value := make([]byte, hastate.MaxSessionValueBytes)
			for i := range sessions {
				r.putSession(&pb.Session{Group: "default", Id: fmt.Sprint(i), Value: value})
			}
			receive, err := begin(timed(t), pb.NewSessionServiceClient(r.conn))
			if err != nil {
				t.Fatal(err)
			}
			err = receive() // the handler has begun,
			r.server.Wait() // and ends
			for err == nil {
				err = receive()
			}
			if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "has not read") {
				t.Errorf("the client is told %v", err)
			}
		})
	}
}
