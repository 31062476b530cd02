// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const noQuorum, nodeLost = pb.OutageCause_OUTAGE_CAUSE_NO_QUORUM, pb.OutageCause_OUTAGE_CAUSE_NODE_LOST

// wantOutages checks that history and availability list the same outages, and that the unplanned
// ones, oldest first, have a cause and these lengths, give or take a lease.
func (c *grayCluster) wantOutages(cause pb.OutageCause, lengths ...time.Duration) {
	c.t.Helper()
	at := c.leader
	history, err := pb.NewGroupServiceClient(dial(c.t, at)).History(within(c.t), &pb.HistoryRequest{})
	succeeds(c.t)(nil, err)
	listed, got := slices.AppendSeq(
		history.GetOtherOutages(),
		maps.Values(history.GetOutages()),
	), availabilityAt(c.t, at).GetOutages()
	slices.SortFunc(listed, func(a, b *pb.Outage) int { return cmp.Compare(a.GetStartUnixMs(), b.GetStartUnixMs()) })
	slices.Reverse(got)
	if !slices.EqualFunc(listed, got, func(a, b *pb.Outage) bool { return proto.Equal(a, b) }) {
		c.t.Errorf("history has %v, availability %v", listed, got)
	}
	got = slices.DeleteFunc(got, (*pb.Outage).GetPlanned)
	if !slices.EqualFunc(got, lengths, func(o *pb.Outage, want time.Duration) bool {
		return o.GetCause() == cause &&
			(time.Duration(o.GetDownMs())*time.Millisecond-want).Abs() <= c.options.Profile.Lease
	}) {
		c.t.Errorf("got %v, want %v for %v", got, cause, lengths)
	}
}

// downtime lets d pass, and returns for how much of it no node was primary.
func (c *grayCluster) downtime(d time.Duration) (down time.Duration) {
	const step = 50 * time.Millisecond
	for range d / step {
		wait.Elapse(step)
		if !slices.ContainsFunc(c.Members, func(m *Member) bool {
			if m.Node() == nil {
				return false
			}
			_, ok := primary(m.Node())
			return ok
		}) {
			down += step
		}
	}
	return down
}

// pauseAndRevive leaves the disks stalled, and returns the length of the pause.
func (c *grayCluster) pauseAndRevive() time.Duration {
	c.stallDisks()
	wait.Elapse(3 * time.Second)
	c.isolate(c.Others(c.holder)[0])
	down := c.downtime(4 * time.Second)
	c.Network.Heal()
	return down + c.downtime(5*time.Second)
}

func TestOutages_PausesOfTwoEpochs(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		var pauses []time.Duration
		for _, next := range []*Member{c.standby, c.holder} {
			pauses = append(pauses, c.pauseAndRevive())
			c.heal()
			wait.Elapse(10 * time.Second)
			c.wantOutages(noQuorum, pauses...)
			c.holder, c.epoch = next, makePrimary(t, c.Cluster, next)
			stays(t, c.Cluster, c.holder, c.epoch)
		}
	})
}

func TestOutages_LossDuringFailsafeRenewals(t *testing.T) {
	t.Parallel()
	t.Run("own disk", func(t *testing.T) {
		withGrayCluster(t, func(_ *testing.T, c *grayCluster) {
			makeLead(c.t, c.Cluster, c.holder)
			c.holder.Log.Stall()
			wait.Elapse(10 * time.Second)
			c.isolate(c.holder)
			c.wantOutages(nodeLost, c.downtime(10*time.Second))
		})
	})
	for _, returns := range []bool{false, true} {
		t.Run(fmt.Sprint("all disks, holder returns: ", returns), func(t *testing.T) {
			withGrayCluster(t, func(_ *testing.T, c *grayCluster) {
				pause := c.pauseAndRevive()
				c.isolate(c.holder)
				down := c.downtime(3 * time.Second)
				if returns {
					down += c.downtime(35 * time.Second) // it gives up and releases the lease
				}
				c.heal()
				if !returns {
					c.isolate(c.holder)
				}
				c.wantOutages(noQuorum, pause, down+c.downtime(10*time.Second))
			})
		})
	}
}

func TestOutages_ShortQuorumLoss(t *testing.T) {
	t.Parallel()
	// Each fault returns its repair.
	for name, fault := range map[string]func(*grayCluster) func(){
		"the primary and the leader are lost": func(c *grayCluster) func() {
			c.isolate(c.holder, c.leader)
			return func() {
				c.heal()
				c.isolate(c.holder)
			}
		},
		"the primary is lost while a follower is off": func(c *grayCluster) func() {
			c.standby.Crash()
			c.isolate(c.holder)
			return func() { c.standby.Start() }
		},
		"the primary is lost and the leader cannot commit": func(c *grayCluster) func() {
			c.standby.Log.Stall()
			wait.Elapse(time.Second)
			c.isolate(c.holder)
			return c.standby.Log.Heal
		},
		"the leading primary cannot commit": func(c *grayCluster) func() {
			makeLead(c.t, c.Cluster, c.holder)
			c.leader.Log.Stall()
			c.isolate(c.standby)
			return c.heal
		},
	} {
		for _, length := range []time.Duration{1300 * time.Millisecond, 1700 * time.Millisecond} {
			t.Run(fmt.Sprint(name, " for ", length), func(t *testing.T) {
				withGrayCluster(t, func(_ *testing.T, c *grayCluster) {
					repair := fault(c)
					down := c.downtime(length)
					repair()
					c.wantOutages(noQuorum, down+c.downtime(10*time.Second))
				})
			})
		}
	}
}

func TestOutages_Ongoing(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		groups := pb.NewGroupServiceClient(dial(t, c.leader))
		succeeds(t)(groups.Pause(within(t), &pb.PauseRequest{}))
		c.isolate(c.holder)
		wait.Elapse(10 * time.Second)
		history, err := groups.History(within(t), &pb.HistoryRequest{Limit: 1})
		got := history.GetOtherOutages()
		if len(got) != 1 || !got[0].GetOngoing() || got[0].GetCause() != nodeLost || got[0].GetDownMs()/1000 != 10 {
			t.Errorf("got %v, %v", history, err)
		}
	})
}

func TestOutages_ARestartedLeaderIsNoQuorumLoss(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		for off := time.Duration(0); off < time.Second; off += 300 * time.Millisecond {
			makeLead(t, c.Cluster, c.holder)
			c.holder.Crash()
			wait.Elapse(off)
			c.holder.Start()
			c.wantCause(fmt.Sprint("off for ", off), nodeLost)
		}
	})
}

func TestOutages_AuditCatchesUpAfterAnIsolation(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		c.isolate(c.leader)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := pb.NewGroupServiceClient(dial(t, c.leader)).Pause(ctx, &pb.PauseRequest{})
		want := 1
		switch cause := hastate.FromStatus(err); {
		case errors.Is(cause, hastate.ErrOutcomeUnknown):
		case errors.Is(cause, hastate.ErrNoLeader):
			want = 0 // the leader stepped down before it proposed the change, so there is nothing to record
		default:
			t.Fatalf("an isolated leader answered a change with %v", err)
		}
		wait.Elapse(90 * time.Second)
		c.heal()
		wait.Elapse(10 * time.Second)
		if got := strings.Join(c.leader.Node().Problems(), "; "); got != "" {
			t.Errorf("problems: %s", got)
		}
		entries, _ := c.leader.Node().Machine().Audit(fsm.AuditQuery{})
		if strings.Count(fmt.Sprint(entries), "/Pause") != want {
			t.Errorf("audit trail after %v: %v", err, entries)
		}
	})
}
