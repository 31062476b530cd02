// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The epoch that Get returns is the last writer's, and must not become the next writer's token.
func TestPut_ReadChangeWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		sessions := c.Client().Sessions("")
		raw := pb.NewSessionServiceClient(dial(t, c.Others(c.WaitLeader())[0]))
		for name, write := range map[string]func(*pb.Session, uint64) (any, error){
			"gRPC": func(s *pb.Session, epoch uint64) (any, error) {
				res, err := raw.Put(t.Context(), &pb.PutRequest{Session: s, Epoch: epoch})
				return res, hastate.FromStatus(err)
			},
			"request": func(s *pb.Session, epoch uint64) (any, error) {
				return sessions.Put(t.Context(), &pb.PutRequest{Session: s, Epoch: epoch})
			},
			"bound": func(s *pb.Session, epoch uint64) (any, error) {
				return sessions.WithEpoch(epoch).Put(t.Context(), &pb.PutRequest{Session: s})
			},
		} {
			rewrite := func(epoch uint64) error {
				session, err := sessions.Get(t.Context(), name, 0)
				succeeds(t)(nil, err)
				_, err = write(session, epoch)
				return err
			}
			primary, deposed := c.WaitPrimary(0)
			succeeds(t)(write(&pb.Session{Id: name}, deposed))
			if err := rewrite(makePrimary(t, c, c.Others(primary)[0])); err != nil {
				t.Errorf("%s: the new primary: %v", name, err)
			}
			if err := rewrite(deposed); !errors.Is(err, hastate.ErrFenced) {
				t.Errorf("%s: the deposed primary: %v", name, err)
			}
		}
	})
}
