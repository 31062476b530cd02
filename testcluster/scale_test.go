// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// wire counts the gRPC messages that one process sends, and its gRPC connections in both
// directions. It takes the place of TLS.
type wire struct {
	credentials.TransportCredentials
	messages, connections atomic.Int64
}

func newWire() *wire { return &wire{TransportCredentials: insecure.NewCredentials()} }

func (w *wire) Clone() credentials.TransportCredentials { return w }

func (w *wire) ClientHandshake(ctx context.Context, name string, c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	const preface = 24
	w.connections.Add(1)
	return w.TransportCredentials.ClientHandshake(ctx, name, &countedConn{Conn: c, w: w, skip: preface})
}

func (w *wire) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	w.connections.Add(1)
	return w.TransportCredentials.ServerHandshake(&countedConn{Conn: c, w: w})
}

// countedConn counts the HTTP/2 DATA frames that are written to it.
type countedConn struct {
	net.Conn
	w      *wire
	skip   int
	header []byte
}

func (c *countedConn) Write(p []byte) (int, error) {
	rest := p
	for len(rest) > 0 {
		if n := min(c.skip, len(rest)); n > 0 {
			c.skip, rest = c.skip-n, rest[n:]
		} else {
			c.header, rest = append(c.header, rest[0]), rest[1:]
			if len(c.header) == 9 {
				c.skip = int(c.header[0])<<16 | int(c.header[1])<<8 | int(c.header[2])
				if c.header[3] == 0 && c.skip > 0 {
					c.w.messages.Add(1)
				}
				c.header = c.header[:0]
			}
		}
	}
	return c.Conn.Write(p)
}

// fleet is three voters and many replicas, each with a server of one balanced pool.
type fleet struct {
	*Cluster
	*engines
	t                *testing.T
	wires            map[string]*wire
	polled           map[string]float64 // each node's polls at the last takePolls
	voters, replicas []*Member
}

// startFleet starts all nodes at once.
func startFleet(t *testing.T, nodes int, balance proxy.Balance) *fleet {
	t.Helper()
	f := &fleet{
		t:       t,
		engines: &engines{tb: t, mode: resume.Auto, all: map[string]*fake.Engine{}},
		wires:   map[string]*wire{},
		polled:  map[string]float64{},
	}
	f.Cluster = New(t, Options{Configure: func(c *node.Config) {
		f.configure(c)
		f.wires[c.NodeID], c.HTTPListen = newWire(), newAddress(t)
		c.ClientTLS, c.ServerTLS, c.Gate.Routes[0].Balance = f.wires[c.NodeID], f.wires[c.NodeID], balance
		c.Instances[0] = node.InstanceConfig{
			Address: c.Instances[0].Address,
			Attach:  adapter.Config{Kind: "vllm", Target: f.all[c.NodeID].URL()},
		}
	}})
	f.voters = slices.Clone(f.Members)
	join := f.Endpoints()
	for i := len(f.voters); i < nodes; i++ {
		m := f.Prepare(fmt.Sprint("r", i), "")
		m.Config().Join, m.Config().Replica = join, true
		m.Start()
		f.replicas = append(f.replicas, m)
	}
	return f
}

// wireLoad is the mean traffic of some processes in one state of the cluster.
type wireLoad struct {
	messages, connections float64
	// polls are a gate's HTTP requests to other gates. They are counted only for replicas.
	polls float64
	// serves is the number of running replicas for a voter, whose work may grow with it, and else 1.
	serves float64
}

// takeLoad returns the mean since the last call.
func takeLoad(wires []*wire) (l wireLoad) {
	l.serves = 1
	for _, w := range wires {
		l.messages += float64(w.messages.Swap(0)) / float64(len(wires))
		l.connections += float64(w.connections.Swap(0)) / float64(len(wires))
	}
	return l
}

var pollsMetric = regexp.MustCompile(`(?m)^hastate_gate_polls_total\S* (\S+)$`)

// takePolls returns how many polls a node's gate has sent since the last call.
func (f *fleet) takePolls(m *Member) float64 {
	_, _, body := fetch(f.t, "GET", "http://"+m.Node().HTTPAddress()+"/metrics", "")
	series := pollsMetric.FindStringSubmatch(body)
	if series == nil {
		f.t.Fatalf("%s has no metric of its polls", m.ID)
	}
	total, err := strconv.ParseFloat(series[1], 64)
	succeeds(f.t)(nil, err)
	before := f.polled[m.ID]
	f.polled[m.ID] = total
	return total - before
}

// checkJoined fails with the cause if a node has no state.
func (f *fleet) checkJoined() {
	for _, m := range f.Running() {
		select {
		case err := <-m.done:
			m.done <- err
			f.t.Fatalf("%s has ended: %v", m.ID, err)
		default:
		}
		if len(m.Node().Machine().Members()) == 0 {
			st, err := pb.NewClusterServiceClient(dial(f.t, m)).Status(within(f.t), &pb.StatusRequest{})
			f.t.Fatalf("%s has no state: %q, %v", m.ID, st.GetProblems(), err)
		}
	}
}

// followers starts application gates, and returns their wires.
func (f *fleet) followers(n int) (wires []*wire) {
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	f.t.Cleanup(func() {
		stop()
		running.Wait()
	})
	for range n {
		l, err := sockets.Listen("127.0.0.1:0")
		succeeds(f.t)(nil, err)
		w := newWire()
		wires = append(wires, w)
		cfg := appgate.Config{
			Name:        "app",
			Members:     f.Endpoints()[:len(f.voters)],
			Credentials: w,
			Logger:      slog.New(slog.DiscardHandler),
			StopTimeout: time.Second,
		}
		running.Go(func() {
			if err := appgate.Run(ctx, cfg, l); err != nil {
				f.t.Error(err)
			}
		})
	}
	return wires
}

// measureFleet returns the load by role and state. Each state lasts for the same time at every
// size.
func measureFleet(t *testing.T, nodes, appGates int) map[string]wireLoad {
	t.Helper()
	const period = 10 * time.Second
	loads := map[string]wireLoad{}
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, nodes, proxy.BalanceSpread)
		f.expectLeaseLoss()
		var apps []*wire
		take := func(state string) {
			wait.Elapse(period)
			f.checkJoined()
			var replicas, voters []*wire
			var polls float64
			for _, m := range f.Running() {
				if slices.Contains(f.voters, m) {
					voters = append(voters, f.wires[m.ID])
				} else {
					replicas, polls = append(replicas, f.wires[m.ID]), polls+f.takePolls(m)
				}
			}
			replica, voter := takeLoad(replicas), takeLoad(voters)
			replica.polls, voter.serves = polls/float64(len(replicas)), float64(len(replicas))
			loads["replica, "+state], loads["application gate, "+state], loads["voter, "+state] = replica, takeLoad(
				apps,
			), voter
		}
		take("start")
		f.WaitReady()
		makePrimary(t, f.Cluster, f.replicas[0])
		apps = f.followers(appGates)
		take("start of the application gates")
		take("rest")
		f.replicas[0].Crash()
		take("lost primary")
		f.WaitPrimary(0)
		leader := f.WaitLeader()
		leader.Crash()
		f.Others(leader)[0].Crash()
		take("no quorum")
	})
	return loads
}

// measureMedian returns the median of an odd number of runs. Elections and backoff are random, so
// one run may be an outlier.
func measureMedian(t *testing.T, nodes, runs int) map[string]wireLoad {
	t.Helper()
	all := map[string][]wireLoad{}
	for range runs {
		for name, l := range measureFleet(t, nodes, (nodes*200+72)/144) {
			all[name] = append(all[name], l)
		}
	}
	medians := map[string]wireLoad{}
	for name, loads := range all {
		median := func(of func(wireLoad) float64) float64 {
			slices.SortFunc(loads, func(a, b wireLoad) int { return cmp.Compare(of(a), of(b)) })
			return of(loads[runs/2])
		}
		medians[name] = wireLoad{
			messages:    median(func(l wireLoad) float64 { return l.messages }),
			connections: median(func(l wireLoad) float64 { return l.connections }),
			polls:       median(func(l wireLoad) float64 { return l.polls }),
			serves:      loads[0].serves,
		}
	}
	return medians
}

func TestScale_WorkDoesNotGrowWithTheCluster(t *testing.T) {
	t.Parallel()
	// The sample is one run each of two small clusters. A run may be an outlier, so if the sample
	// shows growth, the regular measurement decides.
	if exhaustive.Sampling() {
		few := measureFleet(t, 9, 4)
		many := measureFleet(t, 12, 6)
		if len(findGrowth(t, "9 and 12 nodes", few, many)) == 0 {
			return
		}
	}

	const small = 12
	large := exhaustive.Pick(18, 144)
	measure := func(runs int) []string {
		few := measureMedian(t, small, runs)
		many := measureMedian(t, large, exhaustive.Pick(runs, 1)) // 144 nodes take minutes
		return findGrowth(t, fmt.Sprintf("%d and %d nodes", small, large), few, many)
	}
	if len(measure(3)) == 0 {
		return
	}

	// Without a quorum, one voter is left, so its connections are not a mean. Replicas check their
	// handshakes with it at random times, and three runs do not always even that out.
	if growth := measure(7); len(growth) > 0 {
		t.Errorf("these grow with the cluster: %q", growth)
	}
}

// findGrowth logs the loads of a small and a large cluster, and names those that grow.
func findGrowth(t *testing.T, sizes string, few, many map[string]wireLoad) []string {
	t.Helper()
	var lines, growth []string
	for _, name := range slices.Sorted(maps.Keys(few)) {
		a, b := few[name], many[name]
		lines = append(lines, fmt.Sprintf("%-50s messages %7.1f %7.1f   connections %6.1f %6.1f   polls %5.1f %5.1f",
			name, a.messages, b.messages, a.connections, b.connections, a.polls, b.polls))
		limit := 1.2 * b.serves / a.serves
		// One more connection in a state is chance: which members an application gate follows, or
		// which one was lost.
		if b.messages > limit*a.messages ||
			b.messages+b.polls > limit*(a.messages+a.polls) ||
			b.connections > max(limit*a.connections, a.connections+1) {
			growth = append(growth, name)
		}
	}
	t.Logf("in 10 s, with %s:\n%s", sizes, strings.Join(lines, "\n"))
	return growth
}
