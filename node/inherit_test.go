// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A new node with the id of a removed primary is taken in when the lease of that is over, and not
// before.
func TestJoin_AfterAPrimary(t *testing.T) {
	t.Parallel()
	n := opens(t, single(t.TempDir()))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	wait.Until(t, time.Minute, func() error {
		if _, leads := n.consensus.Barrier(); !leads {
			return errors.New("it does not lead yet")
		}
		return nil
	})
	at := map[string]string{"n8": servePeer(t, peerThat{id: "n8"}), "n9": servePeer(t, peerThat{id: "n9"})}
	join := func(id string) error {
		_, err := n.members.Join(ctx, &peerpb.JoinRequest{
			NodeId:       id,
			Address:      at[id],
			Empty:        true,
			FeatureLevel: feature.Highest,
		})
		return err
	}
	for id, ttl := range map[string]uint32{"n8": hastate.MinTTLMillis, "n9": hastate.MaxTTLMillis} {
		for _, cmd := range []*pb.Command{
			{Op: &pb.Command_ConfigureGroup{ConfigureGroup: &pb.ConfigureGroup{Group: id}}},
			{
				Op: &pb.Command_Grant{
					Grant: &pb.Grant{
						Group:  id,
						Holder: id,
						TtlMs:  ttl,
						Kind:   pb.TransitionKind_TRANSITION_KIND_INITIAL,
					},
				},
			},
		} {
			res, err := n.proposer.Propose(ctx, cmd)
			if err = errors.Join(err, hastate.FromResult(res, id, 0)); err != nil {
				t.Fatal(err)
			}
		}
	}
	err := join("n9")
	if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "may still be the primary of group n9") {
		t.Errorf("with a minute left: %v", err)
	}
	wait.Until(t, time.Minute, func() error { return join("n8") })
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
