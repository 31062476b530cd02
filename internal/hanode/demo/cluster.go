// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/observe/dashboard"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	nodes = 3
	// portsPerHost: the node's gRPC and HTTP, the model's HTTP and gRPC.
	portsPerHost = 4
	seed         = 7
	// MaxBasePort is the largest base port that leaves room for all.
	MaxBasePort = 65536 - nodes*portsPerHost
)

// host is one node with the model server beside it.
type host struct {
	id         string
	grpc       string
	nodeHTTP   string
	http       string
	instanceRP string
	node       *proc.Process
	model      *proc.Process
}

func (h *host) kill() error { return errors.Join(h.node.Kill(), h.model.Kill()) }

// cluster is three hosts on loopback.
type cluster struct {
	options Options
	dir     string
	// With fault.gated, each node serves its gate on nodeHTTP, in place of its HTTP endpoints.
	fault    fault
	join     string
	timeline *timeline
	hosts    []*host
	client   *client.Client
	web      *http.Client
	// newLeaderAt is when another leader than the killed one was first seen.
	newLeaderAt time.Time
	// fail ends the stream and the fault with an error.
	fail context.CancelCauseFunc
	// appGate is the gate beside the client, if there is one.
	appGate    *proc.Process
	appGateURL string
	// streamed counts the tokens through a gate.
	streamed atomic.Int32
	limit    limit
	// handovers counts the changes of primary since the stream began.
	handovers atomic.Int32
	// planned counts those that the demo has caused.
	planned atomic.Int32
}

// start starts the processes; a cluster that could not start whole is stopped by
// its owner.
func (c *cluster) start(ctx context.Context) error {
	ports, err := c.ports()
	if err != nil {
		return err
	}
	at := func(i int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(ports[i])) }
	var join []string
	for i := range nodes {
		first := i * portsPerHost
		h := &host{
			id:         fmt.Sprintf("n%d", i+1),
			grpc:       at(first),
			nodeHTTP:   at(first + 1),
			http:       at(first + 2),
			instanceRP: at(first + 3),
		}
		c.hosts = append(c.hosts, h)
		join = append(join, h.grpc)
	}
	c.web = &http.Client{Transport: &http.Transport{}}
	c.client, err = client.Dial(client.Options{Endpoints: join, AttemptTimeout: 300 * time.Millisecond, Name: "demo"})
	if err != nil {
		return err
	}
	c.join = strings.Join(join, ",")
	for _, h := range c.hosts {
		if err := c.startHost(ctx, h); err != nil {
			return err
		}
	}
	return c.waitMembers(ctx)
}

func (c *cluster) ports() ([]int, error) {
	if c.options.BasePort == 0 {
		return proc.Ports(nodes * portsPerHost)
	}
	var ports []int
	for i := range nodes * portsPerHost {
		port := c.options.BasePort + i
		l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
		if err != nil {
			return nil, fmt.Errorf(
				"port %d is not available: %w: stop the process that uses it, or choose another --base-port",
				port, err,
			)
		}
		_ = l.Close()
		ports = append(ports, port)
	}
	return ports, nil
}

func (c *cluster) startHost(ctx context.Context, h *host) (err error) {
	model := proc.Spec{Name: "model server of " + h.id, Path: c.options.Textserver, Args: []string{
		"--http", h.http, "--grpc", h.instanceRP, "--hastate", h.grpc + "," + c.join, "--name", h.id,
		"--seed", strconv.Itoa(seed), "--token-delay", cmp.Or(c.fault.pace, pace).String(), "--allow-faults",
	}}
	if model.Path == "" {
		model.Path = c.options.Hanode
		model.Args = append([]string{"textserver"}, model.Args...)
	}
	h.model, err = proc.Start(model)
	if err != nil {
		return err
	}
	if err := c.sendLimit(ctx, h); err != nil {
		return err
	}
	args := []string{
		"run", "--node-id", h.id, "--data-dir", filepath.Join(c.dir, h.id), "--listen", h.grpc,
		"--bootstrap-expect", strconv.Itoa(nodes), "--join", c.join, "--profile", c.options.Profile,
		"--instance-kind", "grpc", "--instance-target", h.instanceRP, "--instance-address", h.http,
		"--instance-interval", "100ms",
	}
	if !c.fault.hangs {
		// Only a slow machine would make a running server silent.
		args = append(args, "--instance-fail-after", "600", "--instance-timeout", callTimeout.String())
	}
	if c.fault.gated {
		args = append(args, "--gate-hold-time", runTimeout.String())
		args = append(args, "--http-listen", "", "--gate-listen", h.nodeHTTP, "--gate-resume", "same")
	} else {
		args = append(args, "--http-listen", h.nodeHTTP)
	}
	h.node, err = proc.Start(proc.Spec{Name: "node " + h.id, Path: c.options.Hanode, Args: args})
	return err
}

// waitMembers waits until every host has an instance that is ready, so that each
// can be promoted.
func (c *cluster) waitMembers(ctx context.Context) error {
	return c.poll(ctx, "all model servers to be ready", func() error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		ready := 0
		err := c.client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
			reply, err := pb.NewGroupServiceClient(cc).ListGroups(ctx, &pb.ListGroupsRequest{})
			for _, in := range reply.GetInstances() {
				if in.GetState() == pb.InstanceState_INSTANCE_STATE_READY {
					ready++
				}
			}
			return err
		})
		if err == nil && ready < nodes {
			err = fmt.Errorf("%d of %d are ready", ready, nodes)
		}
		return err
	})
}

// poll asks until check succeeds; a process that has ended ends the wait.
func (c *cluster) poll(ctx context.Context, what string, check func() error) error {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		err := check()
		if err == nil {
			return nil
		}
		for _, h := range c.hosts {
			for _, p := range []*proc.Process{h.node, h.model} {
				if p != nil && !p.Running() && c.timeline.faultedAt().IsZero() {
					return fmt.Errorf("%s exited unexpectedly with code %d", p.Spec.Name, p.ExitCode())
				}
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w (last: %w)", what, ctx.Err(), err)
		case <-tick.C:
		}
	}
}

// waitServing waits for a primary that serves under an epoch above.
func (c *cluster) waitServing(ctx context.Context, above uint64) (client.Primary, error) {
	var p client.Primary
	err := c.poll(ctx, "a serving primary", func() error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		var err error
		if p, err = c.client.Primary(ctx, ""); err != nil {
			return err
		}
		if !p.Serving() || p.Epoch <= above {
			return fmt.Errorf("%s under epoch %d, %s", p.NodeID, p.Epoch, p.Phase)
		}
		return nil
	})
	return p, err
}

func (c *cluster) host(id string) (*host, bool) {
	for _, h := range c.hosts {
		if h.id == id {
			return h, true
		}
	}
	return nil, false
}

func (c *cluster) primaryHost(ctx context.Context) (*host, error) {
	p, err := c.waitServing(ctx, 0)
	if err != nil {
		return nil, err
	}
	h, ok := c.host(p.NodeID)
	if !ok {
		return nil, fmt.Errorf("the primary is %q, which is not a node of this demo", p.NodeID)
	}
	return h, nil
}

// leader asks the nodes that run who leads; empty if nobody knows.
func (c *cluster) leader(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var leader string
	_ = c.client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		reply, err := pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{})
		leader = reply.GetLeaderId()
		return err
	}) // no answer is the same as not known
	return leader
}

// waitLeaderNot waits for a leader other than id, and returns it.
func (c *cluster) waitLeaderNot(ctx context.Context, id string) (leader string, err error) {
	err = c.poll(ctx, "the election of a leader", func() error {
		leader = c.leader(ctx)
		if leader == "" || leader == id {
			return fmt.Errorf("%q is the leader", leader)
		}
		return nil
	})
	return leader, err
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
		_ = c.client.WatchGroups(ctx, nil, 0, func(w *pb.WatchResponse) error {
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
	return c.poll(ctx, "the history of the transition", func() error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		return c.client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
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
	for _, h := range c.hosts {
		if h.node.Running() {
			up = append(up, h.grpc)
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

// stop ends everything that start has started.
func (c *cluster) stop() error {
	var errs []error
	if c.client != nil {
		errs = append(errs, c.client.Close())
	}
	if c.appGate != nil {
		errs = append(errs, c.appGate.Kill())
	}
	if c.web != nil {
		c.web.CloseIdleConnections()
	}
	for _, h := range c.hosts {
		for _, p := range []*proc.Process{h.node, h.model} {
			if p != nil {
				errs = append(errs, p.Kill())
			}
		}
	}
	return errors.Join(errs...)
}

// lastLines keeps the end of a text.
func lastLines(s string, n int) string {
	lines := strings.Split(strings.TrimRight(s, "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}

// tails is the end of what the processes printed, for a demo that failed.
func (c *cluster) tails() string {
	var b strings.Builder
	for _, h := range c.hosts {
		for _, p := range []*proc.Process{h.node, h.model} {
			if p != nil {
				fmt.Fprintf(&b, "--- %s ---\n%s\n", p.Spec.Name, lastLines(p.Tail(), 12))
			}
		}
	}
	return b.String()
}
