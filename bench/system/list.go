// SPDX-License-Identifier: Apache-2.0

package system

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// MaxBatch is the most keys that every Lister writes at once.
const MaxBatch = 128

// Lister is a Conn of a system that has a command-line client.
type Lister interface {
	Conn
	// PutBatch writes the keys from first to before end.
	PutBatch(ctx context.Context, first, end int, value []byte) error
	// ListArgs returns the arguments with which that client prints all keys and values as JSON.
	ListArgs(ctx context.Context) ([]string, error)
}

func (s streaming) PutBatch(ctx context.Context, first, end int, value []byte) error {
	var ops []*pb.SessionOp
	for key := first; key < end; key++ {
		put := &pb.PutRequest{Session: &pb.Session{Id: sessionID(key), Value: value}}
		ops = append(ops, &pb.SessionOp{Op: &pb.SessionOp_Put{Put: put}})
	}
	_, err := s.sessions.Batch(ctx, ops...)
	return err
}

func (s streaming) ListArgs(ctx context.Context) ([]string, error) {
	var status *pb.StatusResponse
	err := s.client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
		status, err = pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{})
		return err
	})
	return []string{"--endpoints", status.GetLeaderAddress(), "session", "list", "--values", "-o", "json"}, err
}

func (e etcdConn) PutBatch(ctx context.Context, first, end int, value []byte) error {
	var ops []clientv3.Op
	for key := first; key < end; key++ {
		ops = append(ops, clientv3.OpPut(e.key(key), string(value)))
	}
	_, err := e.client.Txn(ctx).Then(ops...).Commit()
	return err
}

func (e etcdConn) ListArgs(context.Context) ([]string, error) {
	leader := e.client.Endpoints()[0]
	return []string{"--endpoints", leader, "--command-timeout", "10m", "get", "", "--prefix", "-w", "json"}, nil
}
