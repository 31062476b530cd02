// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/hanode/launch"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	hosts = 3
	// maxTries is how often a host's processes are started in one repair: each once, and
	// once more if one was still ending.
	maxTries = 4
)

// host is a node with a model server.
type host = launch.Host

// cluster is three hosts. It belongs to one goroutine.
type cluster struct {
	*launch.Cluster
	o   Options
	dir string
	// starts counts those of each model server: each has records of its own.
	starts map[*host]int
	// web asks the model servers in all rounds: as a client that lives for longer than a primary, it has a
	// connection to those that it has asked before.
	web *http.Client
	// began is when each round broke something.
	began []clock.Instant
}

// start starts all and waits until everything is whole. A cluster that does not come up is stopped.
func start(ctx context.Context, o Options, dir string) (*cluster, error) {
	all, err := launch.NewHosts(hosts, o.Hanode, dir)
	if err != nil {
		return nil, err
	}
	for _, h := range all {
		if o.gated != nil {
			h.Gate = h.HTTP
		}
		h.HTTP = ""
	}
	launched, err := launch.New(all, client.Options{AttemptTimeout: requestTimeout, Name: "bench"})
	if err != nil {
		return nil, err
	}
	c := &cluster{Cluster: launched, o: o, dir: dir, starts: map[*host]int{}, web: newWeb()}
	c.ExpectExits() // repair starts them again
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	if err = c.repair(ctx); err == nil {
		err = c.configure(ctx)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start the cluster: %w%s", err, c.tails()), c.stop())
	}
	return c, nil
}

func (c *cluster) startModel(h *host) error {
	if g := c.o.gated; g != nil {
		return c.StartModel(h, g.server(h)...)
	}
	control := filepath.Join(c.dir, h.ID+".sock")
	_ = os.Remove(control) // of one that was killed
	c.starts[h]++
	return c.StartModel(h, append(slices.Clone(c.o.Model), "--node", h.ID, "--grpc", h.ModelGRPC, "--http", h.ModelHTTP, "--control", control,
		"--served", c.record("served", h, c.starts[h]), "--promotions", c.record("promotions", h, c.starts[h]))...)
}

// record is the file of a model server's records.
func (c *cluster) record(what string, h *host, start int) string {
	return filepath.Join(c.dir, fmt.Sprintf("%s-%s-%d.jsonl", what, h.ID, start))
}

func (c *cluster) startNode(h *host) error {
	args := []string{"--profile", c.o.Profile}
	if c.o.LogStore != "" {
		args = append(args, "--log-store", c.o.LogStore)
	}
	if g := c.o.gated; g != nil {
		return c.StartNode(h, slices.Concat(args, []string{"--config", gateConfig(c.dir)}, g.instance(c, h))...)
	}
	return c.StartNode(h, append(args, h.InstanceArgs()...)...)
}

// repair lets everything run that does not, and waits until the cluster is whole.
func (c *cluster) repair(ctx context.Context) error {
	for _, p := range c.All() {
		_ = p.Signal(syscall.SIGCONT) // it may have ended just now
	}
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	tries := map[*host]int{}
	again := func(h *host, start func(*host) error) error {
		if tries[h]++; tries[h] > maxTries {
			giveUp(fmt.Errorf("what belongs to %s does not stay up", h.ID))
			return ctx.Err()
		}
		return start(h)
	}
	return c.Await(ctx, "the cluster to be whole", func() error {
		for _, h := range c.Hosts {
			if separate := c.o.gated == nil || c.o.gated.server != nil; separate && (h.Model == nil || !h.Model.Running()) {
				if err := again(h, c.startModel); err != nil {
					return err
				}
			}
			if h.Node == nil || !h.Node.Running() {
				if err := again(h, c.startNode); err != nil {
					return err
				}
			}
		}
		return c.whole(ctx)
	})
}

// whole says what is missing.
func (c *cluster) whole(ctx context.Context) error {
	h, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	leader, err := c.Status(ctx, h)
	if err != nil {
		return err
	}
	voters, ready := 0, launch.CountReady(leader.GetInstances())
	for _, m := range leader.GetMembers() {
		if m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER && (m.GetLeader() || m.GetReachable()) {
			voters++
		}
	}
	if voters < hosts || ready < hosts {
		return fmt.Errorf("%d voters are there, and %d model servers are ready", voters, ready)
	}
	for _, p := range leader.GetPrimaries() {
		if p.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING {
			return nil
		}
	}
	return errors.New("no primary serves")
}

// primary is the host whose model server serves.
func (c *cluster) primary(ctx context.Context) (*host, error) {
	h, _, err := c.AwaitPrimary(ctx, 0)
	return h, err
}

// write waits for a write that is acknowledged.
func (c *cluster) write(ctx context.Context) error {
	_, err := c.Client.Sessions("").Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "bench", Value: []byte("written")}})
	return err
}

// configure switches off the hold after repeated failovers: here they repeat.
func (c *cluster) configure(ctx context.Context) error {
	return c.SetPolicy(ctx, func(policy *pb.GroupPolicy) {
		policy.MaxFailovers = 0
	})
}

// obeyed is when a model server has obeyed the Promote of an epoch, by its own record.
func (c *cluster) obeyed(epoch uint64) (clock.Instant, error) {
	for _, h := range c.Hosts {
		promotions, err := record.Read[record.Promotion](c.record("promotions", h, c.starts[h]))
		if err != nil {
			return 0, err
		}
		for _, p := range promotions {
			if p.Epoch == epoch {
				return p.At, nil
			}
		}
	}
	return 0, fmt.Errorf("no model server has written down a Promote of epoch %d", epoch)
}

// believers is in how many rounds two model servers took themselves for the primary:
// one answered under an epoch after another one had under a later one.
func (c *cluster) believers() (rounds int, err error) {
	var all []record.Served
	for _, h := range c.Hosts {
		for i := range c.starts[h] {
			served, err := record.Read[record.Served](c.record("served", h, i+1))
			if err != nil {
				return 0, err
			}
			all = append(all, served...)
		}
	}
	return twoBelievers(all, c.began), nil
}

func twoBelievers(all []record.Served, began []clock.Instant) int {
	slices.SortStableFunc(all, func(a, b record.Served) int { return cmp.Compare(a.At, b.At) })
	newest := uint64(0)
	in := map[int]bool{}
	for _, s := range all {
		if s.Epoch < newest {
			round, exact := slices.BinarySearch(began, s.At)
			if exact {
				round++
			}
			in[round] = true
		}
		newest = max(newest, s.Epoch)
	}
	return len(in)
}

// stop ends all processes.
func (c *cluster) stop() error {
	c.web.CloseIdleConnections()
	return c.Close()
}

// tails is the end of what the processes printed.
func (c *cluster) tails() string { return c.Logs(launch.AllLines) }
