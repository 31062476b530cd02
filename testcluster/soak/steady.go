// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/hanode/launch"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// samplesPerRun are taken, but not more than one a second; movesPerRun times leadership and the
	// primary move.
	samplesPerRun, movesPerRun = 60, 12
	// setUp is what a steady run may take besides its duration.
	setUp = 5 * time.Minute
)

// steadyReport is the one line that a steady run ends with.
type steadyReport struct {
	Seconds int `json:"seconds"`
	// Acknowledged counts writes, Expiring those of them that expire, Failed operations that were
	// not answered in time or found no leader.
	Acknowledged int64 `json:"acknowledged"`
	Expiring     int64 `json:"expiring"`
	Reads        int64 `json:"reads"`
	Failed       int64 `json:"failed"`
	// Watched counts changes that a reader was told of, Clients those that came and went.
	Watched int64 `json:"watched"`
	Clients int64 `json:"clients"`
	// Switchovers and Transfers are moves of the primary and of leadership that succeeded.
	Switchovers int `json:"switchovers"`
	Transfers   int `json:"transfers"`
	// Flat: nothing has grown from the first quarter to the last.
	Flat    bool     `json:"flat"`
	Growth  []growth `json:"growth"`
	Samples []sample `json:"samples"`
}

// runSteady loads a cluster that nobody disturbs for o.steady, and looks whether anything grows. An
// interrupted run is judged by what there is.
func runSteady(ctx context.Context, o options, dir string) (r steadyReport, err error) {
	if o.hanode == "" {
		o.hanode = filepath.Join(dir, "hanode")
		if err := launch.Build(ctx, dir, "./cmd/hanode"); err != nil {
			return r, err
		}
	}
	starting, cancel := context.WithTimeout(ctx, setUp)
	defer cancel()
	c, err := startCluster(starting, o, dir)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	began := time.Now()
	loading, stop := context.WithTimeout(ctx, o.steady)
	defer stop()
	m := startMix(loading, c, o.rate)
	err = c.observe(loading, m, &r)
	stop()
	err = errors.Join(err, m.wait())
	r.Seconds = int(time.Since(began).Seconds())
	r.Acknowledged, r.Expiring, r.Reads, r.Failed = m.acked.Load(), m.expiring.Load(), m.reads.Load(), m.failed.Load()
	r.Watched, r.Clients = m.watched.Load(), m.clients.Load()
	r.Growth = compare(r.Samples)
	r.Flat = len(r.Growth) > 0
	for _, g := range r.Growth {
		if g.TooMuch {
			r.Flat = false
			err = errors.Join(err, fmt.Errorf("%s grew from %.1f to %.1f", g.What, g.First, g.Last))
		}
	}
	if r.Acknowledged == 0 || r.Watched == 0 || len(r.Growth) == 0 {
		err = errors.Join(
			err,
			fmt.Errorf("%d writes acknowledged, %d changes watched, %d samples: nothing was proved",
				r.Acknowledged, r.Watched, len(r.Samples)),
		)
	}
	return r, err
}

// observe takes samples and moves the primary and leadership now and then, until ctx ends.
func (c *cluster) observe(ctx context.Context, m *mix, r *steadyReport) error {
	looks := time.NewTicker(max(c.o.steady/samplesPerRun, time.Second))
	defer looks.Stop()
	moves := time.NewTicker(max(c.o.steady/movesPerRun, 2*time.Second))
	defer moves.Stop()
	began := time.Now()
	turn := 0
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.broken:
			return nil // m.wait says why
		case <-moves.C:
			turn++
			if err := c.move(ctx, turn, r); err != nil {
				fmt.Fprintln(c.o.progress, "not moved:", err)
			}
		case <-looks.C:
			s, err := c.sample(ctx)
			if ctx.Err() != nil {
				return nil
			}
			if err != nil {
				return fmt.Errorf("%w%s", err, c.Logs(launch.AllLines))
			}
			s.Seconds = int(time.Since(began).Seconds())
			s.P50Ms, s.P99Ms = m.latencies()
			r.Samples = append(r.Samples, s)
			fmt.Fprintln(c.o.progress, s)
		}
	}
}

// move lets another node be the primary, and with every second turn another one the leader.
func (c *cluster) move(ctx context.Context, turn int, r *steadyReport) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if turn%2 == 1 {
		err := c.Switchover(ctx, "soak")
		if err == nil {
			r.Switchovers++
		}
		return err
	}
	err := c.Client.Call(ctx, client.Once, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewClusterServiceClient(cc).TransferLeadership(ctx, &pb.TransferLeadershipRequest{})
		return err
	})
	if err == nil {
		r.Transfers++
	}
	return err
}

// steady has a folder of its own, which is left for a look if something was wrong.
func steady(ctx context.Context, o options) (r steadyReport, err error) {
	dir, err := os.MkdirTemp("", "hastate-soak-")
	if err != nil {
		return r, fmt.Errorf("make a scratch folder: %w", err)
	}
	if r, err = runSteady(ctx, o, dir); err != nil {
		return r, fmt.Errorf("%w (the data is left in %s)", err, dir)
	}
	return r, os.RemoveAll(dir)
}
