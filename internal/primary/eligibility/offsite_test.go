// SPDX-License-Identifier: Apache-2.0

package eligibility

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// sites has the voters n* and the replicas r*, each with a ready instance.
type sites struct {
	level uint32
	zones map[string]string
}

func (s sites) FeatureLevel() uint32 { return s.level }

func (s sites) Configuration() (conf raft.Configuration, index uint64) {
	for id := range s.zones {
		server := raft.Server{ID: raft.ServerID(id)}
		if strings.HasPrefix(id, "r") {
			server.Suffrage = raft.Nonvoter
		}
		conf.Servers = append(conf.Servers, server)
	}
	return conf, 1
}

func (s sites) Instances(string) (all []*pb.Instance) {
	for id, zone := range s.zones {
		all = append(all, &pb.Instance{
			NodeId: id,
			State:  pb.InstanceState_INSTANCE_STATE_READY,
			Tags:   &pb.InstanceTags{Zone: zone, Priority: int32(len(id))},
		})
	}
	return all
}

func TestOffSite(t *testing.T) {
	two := map[string]string{"n1": "a", "r1": "a", "r2": "", "r33": "b"} // r33 has the highest priority
	for name, c := range map[string]struct {
		sites
		group *pb.Group
		want  string
	}{
		"only another zone is excluded": {sites{2, two}, nil, "[n1 r1 r2]"},
		"level 1":                       {sites{1, two}, nil, "[r33 n1 r1 r2]"},
		"allowed": {
			sites{2, two},
			&pb.Group{Policy: &pb.GroupPolicy{OffSiteFailover: true}},
			"[n1 r1 r2 r33]",
		},
		"preferred but not allowed": {
			sites{2, two},
			&pb.Group{Policy: &pb.GroupPolicy{PreferredZone: "b"}},
			"[n1 r1 r2]",
		},
		"preferred and allowed": {
			sites{2, two},
			&pb.Group{Policy: &pb.GroupPolicy{PreferredZone: "b", OffSiteFailover: true}},
			"[r33 n1 r1 r2]",
		},
		"the last primary": {
			sites{2, two},
			&pb.Group{Phase: pb.GroupPhase_GROUP_PHASE_VACANT, LastHolder: "r33"},
			"[n1 r1 r2 r33]",
		},
		"no instance at the main site": {sites{2, map[string]string{"r1": "a", "r2": "b"}}, nil, "[r1 r2]"},
		"a zone with a voter": {
			sites{2, map[string]string{"n1": "a", "n2": "b", "r1": "b"}},
			nil,
			"[n1 n2 r1]",
		},
	} {
		if got := fmt.Sprint(Substitutes(c.group, nil, c.Instances(""), FindOffSite(c.sites))); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
