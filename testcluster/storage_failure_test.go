// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var errSync = fsutil.Final(syscall.EIO)

// syncFault fails one log write in a way that cannot be retried.
type syncFault struct{ armed atomic.Bool }

func (f *syncFault) Before(string) error {
	if f.armed.Swap(false) {
		return errSync
	}
	return nil
}

func withSyncFault(cfg *node.Config) { cfg.Faults.Log = new(syncFault) }

func failSync(m *Member) { m.config.Faults.Log.(*syncFault).armed.Store(true) }

func haltState(m *Member) {
	synctest.Wait()
	m.Node().Machine().ApplyBatch([]*raft.Log{{Index: math.MaxInt64, Data: []byte{0xff}}})
}

func TestStorageFailure_KeepsServing(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*Member){"log": failSync, "state": haltState} {
		for i, role := range []string{"standby", "leader", "primary"} {
			t.Run(name+" of the "+role, func(t *testing.T) {
				withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
					m := c.Members[i]
					c.unnoticed(func() {
						fault(m)
						waitProblem(t, m, "storage has failed")
						last := m.Node().Raft().LastIndex()
						wait.Elapse(20 * time.Second)
						put(t, c.Others(m)[0], "meanwhile", "v")
						if m.Node().Raft().LastIndex() != last {
							t.Error("the node still stores entries")
						}
					})
					if got := wantsReload(m); got != (name == "log") { // an unknown command would halt it again
						t.Errorf("reload requested: %v", got)
					}
					c.wantProbe(m, "/gate", http.StatusOK)
					c.wantProbe(m, "/readyz", http.StatusServiceUnavailable)
					other := dial(t, c.Others(m)[0])
					status, err := pb.NewClusterServiceClient(other).Status(within(t), &pb.StatusRequest{
						AskOthers: true,
					})
					if !strings.Contains(status.String(), "does not vote until") {
						t.Errorf("status: %v, %v", status.GetProblems(), err)
					}
					c.expectLeaseLoss()
					_, err = pb.NewGroupServiceClient(other).Failover(within(t), &pb.FailoverRequest{})
					if err != nil {
						t.Fatal(err)
					}
					if err := <-c.stream(m); err != nil {
						t.Errorf("the gate does not find the new primary: %v", err)
					}
					m.cancel(nil)
					_ = m.end() // closing a halted state repeats its error
					m.Start()
					c.WaitReady()
					put(t, m, "rejoined", "v")
				}, withSyncFault)
			})
		}
	}
}

func wantsReload(m *Member) bool { return len(m.Node().ReloadRequested()) > 0 }

func TestStorageFailure_WaitsForTheDisk(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		obstacle := filepath.Join(c.standby.config.DataDir, "probe")
		if err := os.Mkdir(obstacle, 0o700); err != nil {
			t.Fatal(err)
		}
		failSync(c.standby)
		waitProblem(t, c.standby, "until its disk works")
		c.holder.Crash()
		wait.Elapse(time.Minute)
		c.wantProbe(c.standby, "/livez", http.StatusOK)
		if wantsReload(c.standby) {
			t.Error("the node asks for a reload while writes fail")
		}
		if err := os.Remove(obstacle); err != nil {
			t.Fatal(err)
		}
		wait.Elapse(6 * time.Second)
		if !wantsReload(c.standby) {
			t.Error("the node does not ask for a reload")
		}
		wait.Elapse(15 * time.Second) // nothing reloads it here
		if err := c.standby.Reap(); !errors.Is(err, errSync) {
			t.Fatalf("the node ended with %v", err)
		}
		c.standby.Start()
		c.WaitPrimary(c.epoch)
	}, withSyncFault)
}

func TestStuckTransfer_TheLeaderBecomesAFollower(t *testing.T) {
	var stuck atomic.Int64
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		c.unnoticed(func() {
			stuck.Store(int64(time.Minute))
			wait.Elapse(15 * time.Second)
		})
		waitProblem(t, c.leader, "stuck leadership transfer")
		c.WaitLeader(c.standby, c.holder)
		put(t, c.leader, "following", "v")
	}, func(cfg *node.Config) {
		if cfg.NodeID == "n2" {
			cfg.Faults.TransferStuck = func() time.Duration { return time.Duration(stuck.Load()) }
		}
	})
}

func TestFailsafe_AReplicaGateServes(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		replica := c.Join("r1", true)
		c.WaitReady()
		c.servers.waitGates(t, gatesOf(c.Members))
		c.unnoticed(func() {
			for _, m := range c.Others(replica) {
				m.Log.Stall()
			}
			wait.Elapse(15 * time.Second)
			c.wantProbe(replica, "/gate", http.StatusOK)
			if err := <-c.stream(replica); err != nil {
				t.Error(err)
			}
		})
	})
}
