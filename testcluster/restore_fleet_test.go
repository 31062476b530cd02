// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"maps"
	"testing"
	"testing/synctest"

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
