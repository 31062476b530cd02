// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// failingServers is a cluster whose servers respond with 500 to /bad, and to everything once
// broken.
type failingServers struct {
	*Cluster
	t      *testing.T
	client *http.Client
	broken sync.Map
	// statuses counts the responses that clients got.
	statuses map[int]uint64
}

func newFailingServers(t *testing.T) *failingServers {
	t.Helper()
	f := &failingServers{t: t, client: httpClient(t), statuses: map[int]uint64{}}
	f.Cluster = New(t, Options{Configure: func(cfg *node.Config) {
		id := cfg.NodeID
		cfg.HTTPListen = newAddress(t)
		cfg.Gate.Listen, cfg.Gate.TrustedProxies = newAddress(t), []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
		cfg.Instances[0].Address = httpServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if _, broken := f.broken.Load(id); broken || r.URL.Path == "/bad" {
				w.WriteHeader(http.StatusInternalServerError)
			}
		})).Listener.Addr().String()
	}})
	makePrimary(t, f.Cluster, f.Member("n1"))
	return f
}

// send makes one request a second, from each client and through each gate in turn.
func (f *failingServers) send(seconds int, path string, clients int) (last int) {
	for i := range seconds {
		req, _ := http.NewRequestWithContext(
			f.t.Context(),
			http.MethodGet,
			"http://"+f.Members[i%3].Node().GateAddress()+path,
			nil,
		)
		req.Header.Set("X-Forwarded-For", fmt.Sprint("192.0.2.", i%clients))
		res, err := f.client.Do(req)
		if err != nil {
			f.t.Fatal(err)
		}
		res.Body.Close()
		last = res.StatusCode
		f.statuses[last]++
		wait.Elapse(time.Second)
	}
	return last
}

func replacements(t *testing.T, c *Cluster) (n int) {
	t.Helper()
	history, err := pb.NewGroupServiceClient(dial(t, c.Members[0])).History(within(t), &pb.HistoryRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for _, tr := range history.GetTransitions() {
		if strings.Contains(tr.GetReason(), "does not serve clients") {
			n++
			if history.GetOutages()[tr.GetNumber()].GetDownMs() < 3000 {
				t.Errorf("%v has no matching outage in %v", tr, history.GetOutages())
			}
		}
	}
	return n
}

func TestImpaired_FailingPrimaryIsReplaced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFailingServers(t)
		f.send(3, "/infer", 1)
		f.broken.Store("n1", true)
		if last := f.send(10, "/infer", 1); last != http.StatusOK || replacements(t, f.Cluster) != 1 {
			t.Fatalf("responses: %v", f.statuses)
		}
		waitStatus(t, f.Members[2], true, func(st *pb.StatusResponse) bool {
			return hasProblem(st, "standby n1", "failed nearly all") &&
				st.GetGates()[0].GetTraffic().GetRequests().GetServerErrors() > 0
		})
		wait.Elapse(3 * time.Second)
		r, err := pb.NewAvailabilityServiceClient(dial(t, f.Members[0])).GetAvailability(
			within(t),
			&pb.GetAvailabilityRequest{},
		)
		got := r.GetRequests().GetCounts()
		if err != nil || got.GetServed() != f.statuses[200] || got.GetServerErrors() != f.statuses[500] {
			t.Errorf("reported %v, %v; the client got %v", got, err, f.statuses)
		}
	})
}

func TestImpaired_OneClientCausesNoFailover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFailingServers(t)
		f.send(3, "/infer", 1)
		f.send(30, "/bad", 1)
		waitStatus(t, f.Members[2], true, func(st *pb.StatusResponse) bool {
			return hasProblem(st, "primary n1", "30 of the last 30")
		})
		if n := replacements(t, f.Cluster); n != 0 {
			t.Errorf("%d replacements", n)
		}
	})
}

func TestImpaired_EquallyBadServersAreTriedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFailingServers(t)
		minutes := exhaustive.Sample(2, 11) // 11 outlast the quarantine
		f.send(minutes*60, "/bad", 2)
		if n := replacements(t, f.Cluster); n != 2 {
			t.Errorf("%d replacements, want 2", n)
		}
	})
}

func TestImpaired_Unreachable(t *testing.T) {
	t.Parallel()
	for name, misconfigure := range map[string]func(*node.Config, string){
		"gate":     func(cfg *node.Config, closed string) { cfg.Gate.Advertise = closed },
		"instance": func(cfg *node.Config, closed string) { cfg.Instances[0].Address = closed },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withFaultyStandby(t, func(cfg *node.Config) { misconfigure(cfg, newAddress(t)) })
				makePrimary(t, c, c.Member("n2"))
				wait.Elapse(15 * time.Second)
				first, epoch := c.WaitPrimary(0)
				if first.ID == "n2" || replacements(t, c) != 1 {
					t.Fatalf("the primary is %s", first.ID)
				}
				first.Stop()
				if next, _ := c.WaitPrimary(epoch); next.ID == "n2" {
					t.Error("the election chose the ineligible standby")
				}
			})
		})
	}
}

func TestStatus_CutLink(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		ends := c.Others(c.WaitLeader())
		c.Network.Cut(raftID(ends[0]), raftID(ends[1]))
		c.Network.Cut(raftID(ends[1]), raftID(ends[0]))
		for _, m := range c.Members {
			waitStatus(t, m, true, func(st *pb.StatusResponse) bool {
				return len(st.GetProblems()) == 1 && hasProblem(st, "link between "+ends[0].ID+" and "+ends[1].ID)
			})
		}
	})
}

func TestStatus_LeaseLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.expectLeaseLoss()
		c.WaitPrimary(0)
		for _, m := range c.Members {
			c.Network.Isolate(raftID(m))
		}
		wait.Elapse(3 * time.Second)
		c.Network.Heal()
		waitStatus(t, c.Members[0], true, func(st *pb.StatusResponse) bool {
			return slices.ContainsFunc(st.GetWarnings(), func(line string) bool {
				return strings.Contains(line, "lease losses in the last 10 minutes: 1")
			})
		})
	})
}

func TestAvailability_CountsFailuresWithoutQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFailingServers(t)
		f.expectLeaseLoss()
		for _, m := range f.Members {
			f.Network.Isolate(raftID(m))
		}
		wait.Elapse(3 * time.Second)
		f.send(2, "/infer", 1)
		f.client.Timeout = time.Second // this client gives up while the gate holds its request
		if res, err := f.client.Get("http://" + f.Members[2].Node().GateAddress()); err == nil {
			res.Body.Close()
			t.Errorf("got %s without a primary", res.Status)
		}
		f.Network.Heal()
		wait.Elapse(20 * time.Second)
		r, err := pb.NewAvailabilityServiceClient(dial(t, f.Members[0])).GetAvailability(
			within(t),
			&pb.GetAvailabilityRequest{},
		)
		got := r.GetRequests().GetCounts()
		if err != nil || got.GetFailed() != 3 || got.GetServed() != 0 || f.statuses[503] != 2 {
			t.Errorf("reported %v, %v; the client got %v", got, err, f.statuses)
		}
	})
}
