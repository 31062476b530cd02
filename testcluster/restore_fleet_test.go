// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"maps"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A restore changes no host, so what the cluster knows about its hosts and their keys must stay.
func TestRestore_KeepsTheRecordsOfTheFleet(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := func(records map[string]string) *Cluster {
			c := New(t, Options{NoInstances: true})
			c.WaitLeader()
			for id, value := range records {
				put := &pb.PutRequest{Session: &pb.Session{Id: id, Value: []byte(value)}}
				succeeds(t)(c.Client().Sessions(auth.FleetGroup).Put(within(t), put))
			}
			return c
		}
		lost := start(map[string]string{
			revision.Session:                  "the backup's",
			revision.DrainedSession:           "a drain that has ended",
			revision.LockSession:              "an apply that has ended",
			apikeys.RemovedID("removed long"): "old",
		})
		put(t, lost.WaitLeader(), "note", "saved")
		archive := save(t, lost.WaitLeader())

		want := map[string]string{revision.Session: "current", apikeys.RemovedID("removed since"): "ci"}
		c := start(want)
		succeeds(t)(restore(t, c.Others(c.WaitLeader())[0], archive))

		want[apikeys.RemovedID("removed long")] = "old"
		got := map[string]string{}
		for record, err := range c.Client().Sessions(auth.FleetGroup).List(within(t), client.ListOptions{}) {
			succeeds(t)(nil, err)
			got[record.GetId()] = string(record.GetValue())
		}
		if !maps.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		succeeds(t)(pb.NewSessionServiceClient(dial(t, c.WaitLeader())).Get(within(t), &pb.GetRequest{Id: "note"}))
	})
}

func TestRestore_KeepsTheVersionOnlyInAFleet(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		inFleet bool
		want    int
	}{
		"in a fleet":      {inFleet: true, want: 3},
		"without a fleet": {want: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, cl := rolloutCluster(t)
				succeeds(t)(nil, requireModel(t, cl, version(1), false))
				archive := save(t, c.WaitLeader())

				if test.inFleet {
					applied := &pb.Session{Id: revision.Session, Value: revision.Revision{Number: 1}.Encode()}
					succeeds(t)(cl.Sessions(auth.FleetGroup).Put(within(t), &pb.PutRequest{Session: applied}))
				}
				register := &pb.RegisterRequest{Model: &pb.ModelVersion{Ref: version(3)}}
				succeeds(t)(pb.NewModelServiceClient(dial(t, c.WaitLeader())).Register(within(t), register))
				succeeds(t)(nil, startRollout(t, cl, version(3), nil))
				c.waitRollout(ended)
				_, epoch := c.WaitPrimary(0)

				succeeds(t)(restore(t, c.WaitLeader(), archive))
				c.WaitPrimary(epoch)
				want := version(test.want)
				c.haveModel(want)
				for _, m := range c.Members {
					group, _ := m.Node().Machine().Group(hastate.DefaultGroup)
					_, registered := m.Node().Machine().Model(want.GetName(), want.GetVersion())
					if got := group.GetDesiredModel(); !proto.Equal(got, want) || !registered {
						t.Errorf("%s requires %v, want %v; registered: %v", m.ID, got, want, registered)
					}
				}
			})
		})
	}
}
