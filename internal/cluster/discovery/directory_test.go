// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/metadata"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/transport"
)

// The directory has the passes of the gates.
func TestHello_OnlyMembersGetTheDirectory(t *testing.T) {
	n := inCluster(t)
	n.cfg.MemberHello = n.Introduce
	cluster := n.identity.ClusterID()
	for _, c := range []struct {
		from, cluster, to string
		gets              bool
	}{
		{"n2", cluster, "n1", true},
		{"removed", cluster, "n1", false},
		{"n2", "", "n1", false},
		{"n2", cluster, "", false},
	} {
		md, _ := metadata.FromOutgoingContext(
			transport.Outgoing(t.Context(), c.cluster, raft.ServerID(c.from), raft.ServerID(c.to)),
		)
		reply, err := n.Hello(
			metadata.NewIncomingContext(t.Context(), md),
			&peerpb.HelloRequest{
				FeatureLevel:  feature.Highest,
				NodeId:        c.from,
				ClusterId:     c.cluster,
				BootId:        "b",
				WantDirectory: true,
			},
		)
		if err != nil || (reply.GetDirectory() != nil) != c.gets {
			t.Errorf("%+v: %v, %v", c, reply.GetDirectory(), err)
		}
	}
}

func TestHubs_StandInForVotersThatOnlyGreet(t *testing.T) {
	r := roster{voters: []string{"v1"}, replicas: []string{"r1", "r2", "r3", "r4", "r5"}, star: true}
	greets := peerState{heardAt: time.Now().Add(time.Hour)}
	d := &Discovery{peers: map[string]peerState{"v1": greets}, spokeSince: time.Now().Add(-time.Hour)}
	if got := d.hubs(r); len(got) <= len(r.voters) {
		t.Errorf("the hubs are %q, want stand-ins too", got)
	}
}
