// SPDX-License-Identifier: Apache-2.0

// Package fleet measures how the cost of a cluster from hactl init grows with its number of servers.
package fleet

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/hanode/launch"
)

// Options describe one run.
type Options struct {
	// Bin has hanode, hactl and fakeengine. Dir is where the data goes.
	Bin, Dir, Profile string
	Hosts, PerHost    int
	// Time is the length of each measurement, and Freeze how long the voters are stopped.
	Time, Freeze time.Duration
}

// Cost is the mean CPU and memory of a node, and the polls and probes of all gates together.
type Cost struct {
	CPUPercent     float64 `json:"cpu_percent"`
	MemoryMiB      float64 `json:"memory_mib"`
	PollsPerSecond float64 `json:"polls_per_second"`
}

// Result is what one run has measured. The pauses are the longest of any stream, in seconds.
type Result struct {
	Servers       int     `json:"servers"`
	Nodes         int     `json:"nodes"`
	Idle          Cost    `json:"idle"`
	NotStreamed   Cost    `json:"not_streamed"`
	Streamed      Cost    `json:"streamed"`
	HealthyPause  float64 `json:"healthy_pause"`
	LostHostPause float64 `json:"lost_host_pause"`
	Requests      int     `json:"requests"`
	// Start and Thaw are the seconds until all serve, after a simultaneous start and after the voters were frozen.
	Start float64 `json:"start"`
	Thaw  float64 `json:"thaw"`
	// IdleReplica is of the nodes that have only a server. It is zero with one server on each host.
	IdleReplica Cost `json:"idle_replica"`
	// Status is the seconds that hactl status takes.
	Status float64 `json:"status"`
	// LoadAverages are the machine's, before the start and after the idle measurement.
	LoadAverages []string `json:"load_averages"`
}

// Run starts a cluster, measures it, and freezes its voters and then one host. It fails if any request does.
func Run(ctx context.Context, o Options) (r Result, err error) {
	c := &cluster{Options: o, procs: launch.Processes{PollInterval: time.Second}}
	if c.Dir, err = os.MkdirTemp(o.Dir, "hastate-fleet-"); err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, c.stop()) }()
	r.LoadAverages = []string{loadAverage()}
	if r.Start, err = c.start(ctx); err != nil {
		return r, err
	}
	for _, h := range c.hosts {
		r.Servers, r.Nodes = r.Servers+len(h.servers), r.Nodes+len(h.nodes)
	}
	// Polls slow down only after reports have stopped changing.
	if r.Idle, err = c.measure(ctx, 4*o.Time, r.Nodes, 0); err != nil {
		return r, err
	}
	if replicas := r.Nodes - len(c.hosts); replicas > 0 {
		if r.IdleReplica, err = c.measure(ctx, 0, replicas, 1); err != nil {
			return r, err
		}
	}
	r.LoadAverages = append(r.LoadAverages, loadAverage())
	asked := time.Now()
	if _, err = c.status(ctx); err != nil {
		return r, err
	}
	r.Status = time.Since(asked).Seconds()
	if r.Thaw, err = c.freezeVoters(ctx); err != nil {
		return r, err
	}
	l := c.startLoad(ctx, false)
	r.NotStreamed, err = c.measure(ctx, o.Time/2, r.Nodes, 0)
	if err = errors.Join(err, l.stop(&r)); err != nil {
		return r, err
	}
	l = c.startLoad(ctx, true)
	if r.Streamed, err = c.measure(ctx, o.Time/2, r.Nodes, 0); err == nil {
		r.HealthyPause = l.takePause()
		err = c.loseHost(ctx, l)
	}
	err = errors.Join(err, l.stop(&r))
	r.LostHostPause = l.takePause()
	return r, err
}

func (c *cluster) measure(ctx context.Context, settle time.Duration, nodes, first int) (Cost, error) {
	_ = retry.Sleep(ctx, settle) // totals reports the end of ctx
	began := time.Now()
	before, err := c.totals(ctx, first)
	if err = errors.Join(err, retry.Sleep(ctx, c.Time)); err != nil {
		return Cost{}, err
	}
	elapsed := time.Since(began).Seconds()
	after, err := c.totals(ctx, first)
	rate := func(name string) float64 { return (after[name] - before[name]) / elapsed }
	return Cost{
		CPUPercent:     100 * rate("process_cpu_seconds_total") / float64(nodes),
		MemoryMiB:      after["process_resident_memory_bytes"] / (1 << 20) / float64(nodes),
		PollsPerSecond: rate("hastate_gate_polls_total"),
	}, err
}

// loseHost freezes the first host during a stream. As after a power cut, its connections stay open.
func (c *cluster) loseHost(ctx context.Context, l *load) (err error) {
	if !retry.PollFor(ctx, time.Minute, time.Second, func() bool { return l.atFirstHost.Load() > 0 }) {
		return errors.New("the first host got no stream")
	}
	for _, p := range append(c.hosts[0].nodes, c.hosts[0].servers...) {
		err = errors.Join(err, p.Signal(syscall.SIGSTOP))
	}
	return errors.Join(err, retry.Sleep(ctx, c.Time))
}
