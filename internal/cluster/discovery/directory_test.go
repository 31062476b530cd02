// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/metadata"

	"github.com/hastate/hastate/internal/peerpb"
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
			&peerpb.HelloRequest{NodeId: c.from, ClusterId: c.cluster, BootId: "b", WantDirectory: true},
		)
		if err != nil || (reply.GetDirectory() != nil) != c.gets {
			t.Errorf("%+v: %v, %v", c, reply.GetDirectory(), err)
		}
	}
}

// Release 0.4.0 neither serves nor reads a directory.
func TestContacts_WithOlderNodes(t *testing.T) {
	r := roster{voters: []string{"v1", "v2"}, replicas: []string{"r1", "r2", "r3", "r4", "r5"}, star: true}
	for _, c := range []struct{ old, want []string }{
		{nil, r.voters},
		{[]string{"v1", "r3"}, []string{"v1", "v2", "r3"}},
		{r.voters, r.all()},
	} {
		d := &Discovery{peers: map[string]peerState{}}
		for _, id := range r.all() {
			d.peers[id] = peerState{
				entry:     entry{readsDirectory: !slices.Contains(c.old, id)},
				heardAt:   time.Now().Add(time.Hour),
				reachedAt: time.Now().Add(time.Hour),
			}
		}
		if got, _ := d.contacts(r); !slices.Equal(got, c.want) {
			t.Errorf("with old nodes %q, a replica greets %q, want %q", c.old, got, c.want)
		}
	}
}

func TestHubs_StandInForVotersThatOnlyGreet(t *testing.T) {
	r := roster{voters: []string{"v1"}, replicas: []string{"r1", "r2", "r3", "r4", "r5"}, star: true}
	greets := peerState{entry: entry{readsDirectory: true}, heardAt: time.Now().Add(time.Hour)}
	d := &Discovery{peers: map[string]peerState{"v1": greets}, spokeSince: time.Now().Add(-time.Hour)}
	if got, ok := d.hubs(r); !ok || len(got) <= len(r.voters) {
		t.Errorf("the hubs are %q (%t), want stand-ins too", got, ok)
	}
}
