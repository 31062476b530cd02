// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ending tells how an archive was saved or restored.
type ending struct {
	Snapshots
	how chan error
}

func (e ending) Save(ctx context.Context, w io.Writer) error {
	err := e.Snapshots.Save(ctx, w)
	e.how <- err
	return err
}

func (e ending) Restore(ctx context.Context, r io.Reader) (uint64, error) {
	n, err := e.Snapshots.Restore(ctx, r)
	e.how <- err
	return n, err
}

// TestArchive_Stalls: a caller that stands still, and has set no deadline, keeps nothing in use for
// ever.
func TestArchive_Stalls(t *testing.T) {
	for name, begin := range map[string]func(pb.ClusterServiceClient) (result func() error, err error){
		"save": saving,
		"restore": func(c pb.ClusterServiceClient) (func() error, error) {
			s, err := c.RestoreSnapshot(t.Context())
			if err != nil {
				return nil, err
			}
			return func() error {
				return s.RecvMsg(&pb.RestoreSnapshotResponse{})
			}, s.Send(&pb.RestoreSnapshotRequest{Chunk: []byte("begun")})
		},
	} {
		t.Run(name, func(t *testing.T) {
			how := make(chan error, 1)
			r := newRigWith(t, "n1", shortStall, func(cfg *Config) { cfg.Snapshots = ending{cfg.Snapshots, how} })
			r.archive = make([]byte, 8<<20) // more than anything between the two takes
			result, err := begin(pb.NewClusterServiceClient(r.conn))
			if err != nil {
				t.Fatal(err)
			}
			select {
			case err := <-how:
				if !errors.Is(err, hastate.ErrPrecondition) {
					t.Errorf("it ended with %v", err)
				}
			case <-time.After(20 * time.Second):
				t.Fatal("it goes on")
			}
			if err := result(); err == nil || !strings.Contains(err.Error(), "transfer stalled") {
				t.Errorf("the caller is told %v", err)
			} else if strings.Contains(err.Error(), name+" snapshot:") {
				t.Errorf("the error repeats the prefix that hactl adds: %v", err)
			}
		})
	}
}

// saving asks for an archive, and reads it only for the result.
func saving(c pb.ClusterServiceClient) (func() error, error) {
	s, err := c.SaveSnapshot(context.Background(), &pb.SaveSnapshotRequest{})
	return func() error {
		for {
			if _, err := s.Recv(); err != nil {
				return err
			}
		}
	}, err
}

// TestArchive_StallsOnItsWay: a node that passes an archive on to the leader does not wait longer
// than that for its caller.
func TestArchive_StallsOnItsWay(t *testing.T) {
	leader, asked := newRig(t, "n1"), newRigWith(t, "n2", shortStall)
	asked.follow(leader, "n1")
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	s, err := pb.NewClusterServiceClient(asked.conn).RestoreSnapshot(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Send(&pb.RestoreSnapshotRequest{Chunk: []byte("begun")}); err != nil {
		t.Fatal(err)
	}
	err = s.RecvMsg(&pb.RestoreSnapshotResponse{})
	if err == nil || !strings.Contains(err.Error(), "transfer stalled") {
		t.Errorf("the caller is told %v", err)
	}
}
