// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"net/http"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// withFaultyStandby starts three nodes with gates, misconfigures n2, and makes n1 the primary.
func withFaultyStandby(t *testing.T, misconfigure func(*node.Config)) *Cluster {
	t.Helper()
	c := New(t, Options{NoInstances: true, Configure: func(cfg *node.Config) {
		attachDefault(t, cfg, "vllm", "", true)
		if cfg.NodeID == "n2" {
			misconfigure(cfg)
		}
	}})
	makePrimary(t, c, c.Member("n1"))
	return c
}

func TestStatus_WrongInstanceAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		closed := newAddress(t)
		c := withFaultyStandby(t, func(cfg *node.Config) { cfg.Instances[0].Address = closed })
		for _, m := range c.Members {
			waitStatus(t, m, true, func(st *pb.StatusResponse) bool {
				return hasProblem(st, "n2: ", closed, "--instance-address") &&
					slices.Equal(st.GetStandbys()[0].GetEligibleNodes(), []string{"n3"})
			})
		}
		wait.Until(t, Patience, func() error {
			return probeStandby(t, c.Member("n2"), http.StatusServiceUnavailable, closed)
		})
		makePrimary(t, c, c.Member("n2")) // a diagnostic check costs no candidate
	})
}

func TestStatus_WrongGateAdvertise(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		closed := newAddress(t)
		c := withFaultyStandby(t, func(cfg *node.Config) { cfg.Gate.Advertise = closed })
		for _, m := range c.Members {
			waitStatus(t, m, true, func(st *pb.StatusResponse) bool {
				return len(st.GetProblems()) == 3 &&
					hasProblem(st, "standby n2 cannot take over", "unreachable from n1, n3") &&
					hasProblem(st, "n1: ", "gate of n2", closed, "--gate-advertise")
			})
		}
	})
}

func TestStatus_FailedPromotion(t *testing.T) {
	// Not parallel: a forked hook briefly shares other tests' file locks, and their fake time would
	// not wait for it.
	synctest.Test(t, func(t *testing.T) {
		c := withFaultyStandby(t, func(cfg *node.Config) {
			cfg.Instances[0].Attach.Hooks = adapter.Hooks{Promote: []string{"false"}, Demote: []string{"true"}}
		})
		waitStatus(t, c.Members[0], true, func(st *pb.StatusResponse) bool {
			return st.GetStandbys()[0].GetEligible() == 2
		})
		if switchoverError(t, pb.NewGroupServiceClient(dial(t, c.Members[0])), "n2") == nil {
			t.Fatal("the switchover succeeded")
		}
		// The error outlasts the back-off.
		waitStatus(t, c.Members[0], true, func(st *pb.StatusResponse) bool {
			return slices.Contains(st.GetStandbys()[0].GetEligibleNodes(), "n2") &&
				hasProblem(st, "n2: ", "promote hook", "hactl switchover")
		})
	})
}
