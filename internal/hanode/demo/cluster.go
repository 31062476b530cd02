// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
	"github.com/hastate/hastate/internal/observe/dashboard"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	nodes = 3
	seed  = 7
	// MaxBasePort is the largest base port that leaves room for all.
	MaxBasePort = 65536 - nodes*launch.AddressesPerHost
)

// cluster is three hosts on loopback.
type cluster struct {
	*launch.Cluster
	options  Options
	dir      string
	fault    fault
	timeline *timeline
	web      *http.Client
	// newLeaderAt is when another leader than the killed one was first seen.
	newLeaderAt time.Time
	// fail ends the stream and the fault with an error.
	fail context.CancelCauseFunc
	// appGateURL is that of the gate beside the client, if there is one.
	appGateURL string
	// streamed counts the tokens through a gate.
	streamed atomic.Int32
	limit    limit
	// handovers counts the changes of primary since the stream began.
	handovers atomic.Int32
	// planned counts those that the demo has caused.
	planned atomic.Int32
}

// newCluster returns a cluster that is not started yet. Its owner must call stop.
func newCluster(o Options, dir string, f fault) (*cluster, error) {
	addresses, err := freeAddresses(o.BasePort, nodes*launch.AddressesPerHost)
	if err != nil {
		return nil, err
	}
	hosts := launch.HostsAt(addresses, o.Hanode, dir)
	if f.gated {
		// The gate takes the place of the HTTP endpoints.
		for _, h := range hosts {
			h.Gate = h.HTTP
			h.HTTP = ""
		}
	}
	launched, err := launch.New(hosts, client.Options{AttemptTimeout: 300 * time.Millisecond, Name: "demo"})
	if err != nil {
		return nil, err
	}
	return &cluster{
		Cluster:  launched,
		options:  o,
		dir:      dir,
		fault:    f,
		timeline: &timeline{out: o.narration()},
		web:      &http.Client{Transport: &http.Transport{}},
	}, nil
}

// freeAddresses returns consecutive ports from basePort on, or any if that is 0.
func freeAddresses(basePort, count int) ([]string, error) {
	if basePort == 0 {
		return proc.Addresses(count)
	}
	var addresses []string
	for port := basePort; port < basePort+count; port++ {
		address := net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
		l, err := net.Listen("tcp", address)
		if err != nil {
			return nil, fmt.Errorf(
				"port %d is not available: %w: stop the process that uses it, or choose another --base-port",
				port, err,
			)
		}
		_ = l.Close()
		addresses = append(addresses, address)
	}
	return addresses, nil
}

// start starts all hosts, and waits until each model server can be promoted.
func (c *cluster) start(ctx context.Context) error {
	for _, h := range c.Hosts {
		if err := c.startHost(ctx, h); err != nil {
			return err
		}
	}
	return c.AwaitReady(ctx, nodes)
}

func (c *cluster) startHost(ctx context.Context, h *launch.Host) error {
	model := []string{c.options.Hanode, "textserver"}
	if c.options.Textserver != "" {
		model = []string{c.options.Textserver}
	}
	model = append(model,
		"--http", h.ModelHTTP, "--grpc", h.ModelGRPC, "--hastate", h.GRPC+","+c.members(), "--name", h.ID,
		"--seed", strconv.Itoa(seed), "--token-delay", cmp.Or(c.fault.pace, pace).String(), "--allow-faults",
	)
	if err := c.StartModel(h, model...); err != nil {
		return err
	}
	if err := c.sendLimit(ctx, h); err != nil {
		return err
	}

	args := append(h.InstanceArgs(), "--instance-interval", "100ms", "--profile", c.options.Profile)
	if !c.fault.hangs {
		// Only a slow machine would make a running server silent.
		args = append(args, "--instance-fail-after", "600", "--instance-timeout", callTimeout.String())
	}
	if c.fault.gated {
		args = append(args, "--gate-hold-time", runTimeout.String(), "--gate-resume", "same")
	}
	return c.StartNode(h, args...)
}

// members returns the addresses of all nodes as the value of a flag.
func (c *cluster) members() string { return strings.Join(launch.Endpoints(c.Hosts), ",") }

func (c *cluster) primaryHost(ctx context.Context) (*launch.Host, error) {
	h, _, err := c.AwaitPrimary(ctx, 0)
	return h, err
}

// leader asks the nodes that run who leads; empty if nobody knows.
func (c *cluster) leader(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var leader string
	_ = c.Client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		reply, err := pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{})
		leader = reply.GetLeaderId()
		return err
	}) // no answer is the same as not known
	return leader
}

// watch writes what the cluster says of its primary into the timeline.
func (c *cluster) watch(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var done sync.WaitGroup
	done.Go(func() { c.watchLeader(ctx) })
	done.Go(func() {
		type standing struct {
			phase   pb.GroupPhase
			epoch   uint64
			revoked bool
		}
		var before standing
		// It ends with ctx: a watch that breaks before is only less to tell.
		_ = c.Client.WatchGroups(ctx, nil, 0, func(w *pb.WatchResponse) error {
			g := w.GetGroup()
			is := standing{g.GetPhase(), g.GetEpoch(), g.GetRevoked()}
			if g == nil || is == before { // a heartbeat, or something else changed
				return nil
			}
			if before.epoch != 0 && is.epoch > before.epoch {
				c.handovers.Add(1)
			}
			before = is
			switch g.GetPhase() {
			case pb.GroupPhase_GROUP_PHASE_VACANT:
				c.timeline.event("%s is no longer the primary: %s", g.GetLastHolder(), g.GetReleaseReason())
			case pb.GroupPhase_GROUP_PHASE_GRANTED:
				if !g.GetRevoked() {
					c.timeline.event("the leader chooses %s: %s", g.GetHolder(), w.GetTransition().GetReason())
				}
			case pb.GroupPhase_GROUP_PHASE_SERVING:
				c.timeline.event("%s is primary", g.GetHolder())
			}
			return nil
		})
	})
	return func() {
		cancel()
		done.Wait()
	}
}

// watchLeader writes each new leader into the timeline.
func (c *cluster) watchLeader(ctx context.Context) {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	before := c.leader(ctx)
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if id := c.leader(ctx); id != "" && id != before {
			before = id
			c.timeline.event("%s is the leader", id)
		}
	}
}

// phases fills in the milliseconds of the transition that followed the fault,
// from the cluster's own history; its wall clock is ours, on one machine.
func (c *cluster) phases(ctx context.Context, r *Result, epoch uint64, faulted time.Time) error {
	if !faults[r.Fault].moves {
		ms := c.newLeaderAt.Sub(faulted).Milliseconds()
		r.DetectedMillis = ms
		r.GrantedMillis = ms
		r.ServingMillis = ms
		return nil
	}
	return c.Await(ctx, "the history of the transition", func() error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		return c.Client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
			reply, err := pb.NewGroupServiceClient(cc).History(ctx, &pb.HistoryRequest{})
			if err != nil {
				return err
			}
			for _, t := range reply.GetTransitions() {
				if t.GetEpoch() == epoch && t.GetOutcome() == pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING {
					zero := faulted.UnixMilli()
					r.GrantedMillis = t.GetGrantedUnixMs() - zero
					r.DetectedMillis = max(r.GrantedMillis-int64(t.GetGrantMs()), 0) //nolint:gosec // a duration
					r.ServingMillis = t.GetEndedUnixMs() - zero
					return nil
				}
			}
			return errors.New("not in the history yet")
		})
	})
}

// keep serves the dashboard until ctx ends, and says what to try on the cluster.
func (c *cluster) keep(ctx context.Context) error {
	var up []string
	for _, h := range c.Hosts {
		if h.Node.Running() {
			up = append(up, h.GRPC)
		}
	}
	server, err := dashboard.Listen("127.0.0.1:0", client.Options{Endpoints: up}, nil)
	if err != nil {
		return fmt.Errorf("start the dashboard: %w", err)
	}
	w := c.options.Out
	hactl := c.options.Hactl
	fmt.Fprintf(w, "\nDashboard: %s\n", server.URL())
	if c.appGateURL != "" {
		fmt.Fprintf(w, "Base URL for OpenAI clients: %s/v1\n", c.appGateURL)
	}
	fmt.Fprintf(w, "\nThe cluster is left running; Ctrl-C stops it. Three things to try:\n")
	fmt.Fprintf(w, "  export HACTL_ENDPOINTS=%s\n", strings.Join(up, ","))
	fmt.Fprintf(w, "  %s status\n  %s history\n  %s switchover\n", hactl, hactl, hactl)
	return server.Serve(ctx)
}

// stop ends all processes and connections.
func (c *cluster) stop() error {
	c.web.CloseIdleConnections()
	return c.Close()
}
