// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// version is a version of the model that these tests are about.
func version(n int) *pb.ModelRef {
	return &pb.ModelRef{Name: "llama", Version: fmt.Sprint(n), Digest: fmt.Sprintf("sha256:%064d", n)}
}

// models calls ModelService once on the way to the leader.
func models[R any](
	t *testing.T,
	cl *client.Client,
	fn func(ctx context.Context, c pb.ModelServiceClient) (R, error),
) (R, error) {
	t.Helper()
	var out R
	ctx, cancel := context.WithTimeout(t.Context(), Patience)
	defer cancel()
	err := cl.Call(ctx, client.Once, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
		out, err = fn(ctx, pb.NewModelServiceClient(cc))
		return err
	})
	return out, err
}

func startRollout(t *testing.T, cl *client.Client, to *pb.ModelRef, plan *pb.RolloutPlan) error {
	t.Helper()
	_, err := models(t, cl, func(ctx context.Context, c pb.ModelServiceClient) (*pb.StartRolloutResponse, error) {
		return c.StartRollout(ctx, &pb.StartRolloutRequest{Target: to, Plan: plan})
	})
	return err
}

// rolloutCluster has three instances with version 1, and knows version 2.
func rolloutCluster(t *testing.T) (*Cluster, *client.Client) {
	t.Helper()
	c := New(t, Options{Model: version(1)})
	return c, registerVersions(t, c)
}

// registerVersions lets a cluster know versions 1 and 2, when it is ready. It waits for a primary,
// whose model a rollout rolls back to.
func registerVersions(t *testing.T, c *Cluster) *client.Client {
	t.Helper()
	c.WaitReady()
	c.WaitPrimary(0)
	cl := c.Client()
	for n := 1; n <= 2; n++ {
		_, err := models(t, cl, func(ctx context.Context, c pb.ModelServiceClient) (*pb.RegisterResponse, error) {
			return c.Register(ctx, &pb.RegisterRequest{Model: &pb.ModelVersion{Ref: version(n)}})
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return cl
}

// waitRollout waits until the rollout is as a test wants it, as a running member sees it.
func (c *Cluster) waitRollout(fits func(*pb.Rollout) bool) *pb.Rollout {
	c.tb.Helper()
	var r *pb.Rollout
	wait.Until(c.tb, Patience, func() error {
		r, _ = c.Running()[0].node.Machine().Rollout(hastate.DefaultGroup)
		if !fits(r) {
			return fmt.Errorf("the rollout is %v", r)
		}
		return nil
	})
	return r
}

func ended(r *pb.Rollout) bool { return r.GetEndedUnixMs() != 0 }

// haveModel waits until every instance has a model. A rollout skips a node that is slow to respond,
// and that node then loads the model by itself.
func (c *Cluster) haveModel(want *pb.ModelRef) {
	c.tb.Helper()
	wait.Until(c.tb, Patience, func() error {
		for _, m := range c.Members {
			if got := m.Instance.Model().GetDigest(); got != want.GetDigest() {
				return fmt.Errorf("%s has %s, not %s", m.ID, got, want.GetDigest())
			}
		}
		return nil
	})
}

// Leadership moves while the first instance loads, and again when the primary moves; the
// next leader goes on. Instances complain if they are told to load while they are primary.
func TestRollout_LeaderChanges(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, cl := rolloutCluster(t)
		first, epoch := c.WaitPrimary(0)
		var release []func()
		for _, m := range c.Members {
			release = append(release, m.Instance.HoldLoads())
		}
		if err := startRollout(t, cl, version(2), nil); err != nil {
			t.Fatal(err)
		}
		c.waitRollout(func(r *pb.Rollout) bool { return len(r.GetInstances()) == 1 })
		if err := startRollout(t, cl, version(2), nil); !errors.Is(err, hastate.ErrPrecondition) {
			t.Errorf("a second rollout at once: %v", err)
		}
		makeLead(t, c, c.Others(c.WaitLeader())[0])
		for _, end := range release {
			end()
		}
		c.waitRollout(func(r *pb.Rollout) bool { return len(r.GetInstances()) >= 2 })
		makeLead(t, c, c.Others(c.WaitLeader())[0])
		r := c.waitRollout(ended)
		if r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_DONE {
			t.Fatalf("%v", r)
		}
		c.haveModel(version(2))
		if now, _ := c.WaitPrimary(epoch); now == first {
			t.Errorf("%s is primary still", first.ID)
		}
		// An instance that is started anew with the old version is brought to the new one.
		standby := c.Others(first)[0]
		if now, _ := c.WaitPrimary(0); now == standby {
			standby = first
		}
		standby.Instance.Kill()
		standby.Instance.mu.Lock()
		standby.Instance.model = version(1)
		standby.Instance.mu.Unlock()
		standby.Instance.Restart()
		wait.Until(t, Patience, func() error {
			if got := standby.Instance.Model(); got.GetVersion() != "2" {
				return fmt.Errorf("%s has %v", standby.ID, got)
			}
			return nil
		})
	})
}

// The second instance cannot have the version: the first gets the old one back, the reason
// is shown, and the primary has served all the time under one epoch.
func TestRollout_CanaryFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, cl := rolloutCluster(t)
		first, epoch := c.WaitPrimary(0)
		second := c.Others(first)[1]
		second.Instance.BreakModel(version(2).GetDigest())
		if err := startRollout(t, cl, version(2), nil); err != nil {
			t.Fatal(err)
		}
		r := c.waitRollout(ended)
		if r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK ||
			!strings.Contains(r.GetReason(), second.ID) ||
			!strings.Contains(r.GetReason(), "the canary failed") {
			t.Fatalf("%v", r)
		}
		if len(r.GetInstances()) != 2 {
			t.Errorf("it did not get to the second instance: %v", r)
		}
		c.haveModel(version(1))
		if now, same := c.WaitPrimary(0); now != first || same != epoch {
			t.Errorf("the primary moved from %s, epoch %d, to %s, epoch %d", first.ID, epoch, now.ID, same)
		}
		got, err := models(t, cl, func(ctx context.Context, c pb.ModelServiceClient) (*pb.GetRolloutResponse, error) {
			return c.GetRollout(ctx, &pb.GetRolloutRequest{})
		})
		if err != nil || got.GetRollout().GetReason() != r.GetReason() || len(got.GetInstances()) != 3 {
			t.Fatalf("%v %v", got, err)
		}
		for _, i := range got.GetInstances() {
			if i.GetDesired().GetVersion() != "1" {
				t.Errorf("%v", i)
			}
		}
	})
}

// Whoever aborts again and again gets one way back, that goes on to its end.
func TestRollout_AbortedTwice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, cl := rolloutCluster(t)
		if err := startRollout(t, cl, version(2), &pb.RolloutPlan{BakeMs: 3_600_000}); err != nil {
			t.Fatal(err)
		}
		c.waitRollout(func(r *pb.Rollout) bool {
			return len(r.GetInstances()) == 1 &&
				r.GetInstances()[0].GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED
		})
		var release []func()
		for _, m := range c.Members {
			release = append(release, m.Instance.HoldLoads())
		}
		for n := range 3 {
			_, err := models(
				t,
				cl,
				func(ctx context.Context, c pb.ModelServiceClient) (*pb.SteerRolloutResponse, error) {
					return c.SteerRollout(ctx, &pb.SteerRolloutRequest{Order: pb.RolloutOrder_ROLLOUT_ORDER_ABORT})
				},
			)
			if err != nil {
				t.Errorf("abort %d: %v", n+1, err)
			}
		}
		for _, end := range release {
			end()
		}
		if r := c.waitRollout(ended); r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK {
			t.Errorf("%v", r)
		}
	})
}

// Sessions whose engine state belongs to another model keep a rollout from beginning.
func TestRollout_PinnedSessions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, cl := rolloutCluster(t)
		for id, digest := range map[string]string{"a": version(1).GetDigest(), "b": version(2).GetDigest(), "c": ""} {
			ctx, cancel := context.WithTimeout(t.Context(), Patience)
			err := cl.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
				_, err := pb.NewSessionServiceClient(cc).Put(ctx, &pb.PutRequest{
					Session: &pb.Session{Group: hastate.DefaultGroup, Id: id, ModelDigest: digest},
				})
				return err
			})
			cancel()
			if err != nil {
				t.Fatal(err)
			}
		}
		err := startRollout(t, cl, version(2), nil)
		if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "1 sessions") {
			t.Fatalf("%v", err)
		}
		if err := startRollout(t, cl, version(2), &pb.RolloutPlan{AllowSessionMove: true}); err != nil {
			t.Fatal(err)
		}
		if r := c.waitRollout(ended); r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_DONE {
			t.Fatalf("%v", r)
		}
	})
}

// A version that loads, is READY and answers its clients with errors is taken back by itself, and
// says why. Leadership moves meanwhile: what was counted stays.
func TestRollout_TooManyErrors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var servers sync.Map // by node: its Instance, whose model decides how the server answers
		c := New(t, Options{Model: version(1), Configure: func(cfg *node.Config) {
			id := cfg.NodeID
			server := httpServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if in, ok := servers.Load(id); ok && in.(*Instance).Model().GetVersion() == "2" {
					http.Error(w, "CUDA error: an illegal memory access was encountered",
						http.StatusInternalServerError)
				}
			}))
			cfg.Gate.Listen, cfg.Instances[0].Address = newAddress(t), server.Listener.Addr().String()
		}})
		for _, m := range c.Members {
			servers.Store(m.ID, m.Instance)
		}
		cl := registerVersions(t, c)
		first, epoch := c.WaitPrimary(0)
		plan := &pb.RolloutPlan{
			MaxErrorPermille: 100,
			BakeMs:           uint64(time.Hour / time.Millisecond),
			Strategy:         pb.RolloutStrategy_ROLLOUT_STRATEGY_BLUE_GREEN,
		}
		// The nodes have to know of each other's gates.
		wait.Until(t, Patience, func() error { return startRollout(t, cl, version(2), plan) })
		ask := func() int {
			res, err := httpClient(t).Post(
				"http://"+c.Members[0].Node().GateAddress()+"/v1/completions",
				"application/json",
				strings.NewReader("{}"),
			)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			return res.StatusCode
		}
		failed := 0
		wait.Until(t, Patience, func() error {
			if code := ask(); code == http.StatusInternalServerError {
				failed++
			}
			if failed < 8 { // 10 of 100 are allowed
				return fmt.Errorf("%d requests have failed", failed)
			}
			return nil
		})
		makeLead(t, c, c.Others(c.WaitLeader())[0])
		if r, _ := c.Running()[0].node.Machine().Rollout(
			hastate.DefaultGroup,
		); r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_RUNNING {
			t.Fatalf("it was taken back for %d errors: %v", failed, r)
		}
		for range 3 {
			if code := ask(); code != http.StatusInternalServerError {
				t.Fatalf("status %d of the new version", code)
			}
		}
		r := c.waitRollout(ended)
		if r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK ||
			!strings.Contains(r.GetReason(), "failed 11 of 11 requests") {
			t.Fatalf("%v", r)
		}
		c.haveModel(version(1))
		why := reasons(c, epoch)
		if now, _ := c.WaitPrimary(0); now != first {
			t.Errorf("%s is the primary, not %s, which had the previous version all the time: %q",
				now.ID, first.ID, why)
		}
		if all := strings.Join(why, "\n"); !strings.Contains(all, "rollout to llama:2 rolled back: ") {
			t.Errorf("no operator has taken it back, and the history says\n%s", all)
		}
		if code := ask(); code != http.StatusOK {
			t.Errorf("status %d after the way back", code)
		}
	})
}
