// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// attachDefault attaches a fake model server that runs with its default settings.
func attachDefault(t *testing.T, c *node.Config, kind string, fence adapter.Fence, gate bool) {
	t.Helper()
	e := fake.New(fake.Config{Dialect: kind, Listen: sockets.Listen})
	if err := e.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Kill)
	<-e.Loaded()
	if gate {
		c.Gate.Listen = newAddress(t)
	}
	c.HTTPListen = newAddress(t)
	c.Instances = []node.InstanceConfig{{
		Address: strings.TrimPrefix(e.URL(), "http://"),
		Attach:  adapter.Config{Kind: kind, Target: e.URL(), Fence: fence},
	}}
}

// probeStandby checks the status code and the reason of a node's /standby.
func probeStandby(t *testing.T, m *Member, code int, reason string) error {
	t.Helper()
	res, err := httpClient(t).Get("http://" + m.Node().HTTPAddress() + "/standby") //nolint:noctx // it answers at once
	if err != nil {
		return err
	}
	defer res.Body.Close()
	var body struct{ Reason string }
	if err := json.NewDecoder(res.Body).Decode(&body); err != nil {
		return err
	}
	if res.StatusCode != code || !strings.Contains(body.Reason, reason) {
		return fmt.Errorf("/standby of %s: %d %q, want %d %q", m.ID, res.StatusCode, body.Reason, code, reason)
	}
	return nil
}

// waitStatus waits for a status from a node that satisfies ok.
func waitStatus(t *testing.T, at *Member, askOthers bool, ok func(*pb.StatusResponse) bool) {
	t.Helper()
	client := pb.NewClusterServiceClient(dial(t, at))
	wait.Until(t, Patience, func() error {
		st, err := client.Status(within(t), &pb.StatusRequest{AskOthers: askOthers})
		if err == nil && (len(st.GetStandbys()) != 1 || !ok(st)) {
			err = fmt.Errorf("problems %q, standbys %v, quorum %v", st.GetProblems(), st.GetStandbys(), st.GetQuorum())
			wait.Elapse(20 * time.Millisecond) // a status request costs too much CPU for a tighter loop
		}
		return err
	})
}

func hasProblem(st *pb.StatusResponse, parts ...string) bool {
	return slices.ContainsFunc(st.GetProblems(), func(line string) bool {
		return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(line, part) })
	})
}

// wantIneligible checks that status and a switchover give the same cause for both standbys, and
// /standby its summary.
func wantIneligible(t *testing.T, c *Cluster, summary, cause string) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		primary, _ := c.WaitPrimary(0)
		for _, m := range c.Others(primary) {
			if err := probeStandby(t, m, http.StatusServiceUnavailable, summary); err != nil {
				return err
			}
		}
		_, err := pb.NewGroupServiceClient(dial(t, primary)).Switchover(within(t), &pb.SwitchoverRequest{})
		if err == nil {
			t.Fatal("the switchover succeeded")
		}
		if strings.Count(err.Error(), cause) != 2 {
			return err
		}
		return nil
	})
	for _, m := range c.Members {
		for _, askOthers := range []bool{true, false} {
			waitStatus(t, m, askOthers, func(st *pb.StatusResponse) bool {
				s := st.GetStandbys()[0]
				return s.GetEligible() == 0 &&
					len(s.GetIneligible()) == 2 &&
					hasProblem(st, "no standby could take over") &&
					hasProblem(st, "standby "+s.GetIneligible()[0].GetNodeId(), cause) &&
					!hasProblem(st, "check that a quorum")
			})
		}
	}
}

// wantGreen waits for a status without problems, and for /standby to agree.
func wantGreen(t *testing.T, c *Cluster, standbys uint32) {
	t.Helper()
	waitStatus(t, c.Members[0], true, func(st *pb.StatusResponse) bool {
		q, s := st.GetQuorum(), st.GetStandbys()[0]
		return len(st.GetProblems()) == 0 &&
			s.GetEligible() == standbys &&
			q.GetVoters() == 3 &&
			q.GetCanLose() == 1 &&
			!slices.ContainsFunc(s.GetEligibleNodes(), func(id string) bool {
				return probeStandby(t, c.Member(id), http.StatusOK, "") != nil
			})
	})
}

func TestStandby_CannotBeFenced(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		kind  string
		fence adapter.Fence
		gate  bool
	}{
		"vllm without a gate":            {"vllm", adapter.FenceAuto, false},
		"llamacpp, kill without a child": {"llamacpp", adapter.FenceKill, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := New(t, Options{
					NoInstances: true,
					Configure:   func(cfg *node.Config) { attachDefault(t, cfg, tc.kind, tc.fence, tc.gate) },
				})
				wantIneligible(t, c, "cannot be fenced", "cannot be fenced: use --gate-listen")
			})
		})
	}
}

func TestStandby_GateFenceNeedsNoHook(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{
			NoInstances: true,
			Configure:   func(cfg *node.Config) { attachDefault(t, cfg, "vllm", "", true) },
		})
		wantGreen(t, c, 2)
		first, _ := c.WaitPrimary(0)
		makePrimary(t, c, c.Others(first)[0])
		wantGreen(t, c, 2)
	})
}

func withProbes(t *testing.T, configure func(*node.Config)) *Cluster {
	t.Helper()
	return New(t, Options{Configure: func(cfg *node.Config) {
		cfg.HTTPListen = newAddress(t)
		configure(cfg)
	}})
}

func TestStandby_DemoteFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := withProbes(t, func(*node.Config) {})
		primary, _ := c.WaitPrimary(0)
		for _, m := range c.Others(primary) {
			m.Stop()
			m.Instance.Kill() // it forgets that it is a standby
			m.Instance.Restart()
			m.Instance.RefuseDemotion(true)
			m.Start()
			c.WaitReady()
		}
		wantIneligible(t, c, "cannot be fenced: see", "demote failed")
		for _, m := range c.Members {
			m.Instance.RefuseDemotion(false)
		}
		wantGreen(t, c, 2)
	})
}

func TestStandby_NoFailoverTag(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := withProbes(t, func(cfg *node.Config) {
			cfg.Instances[0].Tags = &pb.InstanceTags{NoFailover: cfg.NodeID != "n1"}
		})
		wantIneligible(t, c, "tagged no-failover", "tagged no-failover")
	})
}

// A replica's instance can become the primary, but the replica adds no voter.
func TestStandby_Replica(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := withProbes(t, func(*node.Config) {})
		c.WaitPrimary(0)
		replica := c.Join("n4", true)
		wantGreen(t, c, 3)
		makePrimary(t, c, replica)
	})
}

func TestStandby_NoGate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := withProbes(t, func(cfg *node.Config) {
			if cfg.NodeID != "n3" {
				cfg.Gate.Listen = newAddress(t)
			}
		})
		waitStatus(t, c.Members[0], true, func(st *pb.StatusResponse) bool {
			return len(st.GetProblems()) == 1 &&
				hasProblem(st, "n3: the node has no gate", hastate.DefaultGroup, "--gate-listen")
		})
	})
}
