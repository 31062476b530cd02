// SPDX-License-Identifier: Apache-2.0

// Command sitedrill rehearses the loss of the main site in network namespaces of its own: three
// voters, two off-site replicas, and a delay between them. It measures the main site under several
// link conditions, kills it under writes, recovers on the replicas, and moves back. It needs root.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/rig"
	"github.com/hastate/hastate/node"
)

const (
	voters, replicas = 3, 2
	group            = hastate.DefaultGroup
	// patience bounds each wait for the cluster.
	patience = 45 * time.Second
)

type drill struct {
	bin          string
	delay, phase time.Duration
	rounds       int

	rig          *rig.Rig
	main, remote []*rig.Host
	// client knows the nodes of both sites.
	client *client.Client
}

func main() {
	code, entered, err := rig.Enter(os.Args[1:])
	if entered && err == nil {
		err = run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "sitedrill:", err)
		code = 1
	}
	os.Exit(code)
}

func run() (err error) {
	var d drill
	flag.StringVar(&d.bin, "bin", "bin", "`directory` with hanode, hactl and chaos")
	flag.DurationVar(&d.delay, "delay", 50*time.Millisecond, "delay between the sites, in each direction")
	flag.DurationVar(&d.phase, "phase", 4*time.Second, "duration of one throughput measurement")
	flag.IntVar(&d.rounds, "rounds", 3, "measurements per link condition")
	flag.Parse()
	if d.rounds < 1 || d.phase <= 0 {
		return errors.New("-rounds and -phase must be positive")
	}
	d.bin, err = filepath.Abs(d.bin)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	dir, err := os.MkdirTemp("", "sitedrill-")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w (logs are in %s)", err, dir)
		} else {
			err = os.RemoveAll(dir)
		}
	}()
	policy := node.DefaultSnapshotPolicy // The rig's own is far smaller.
	d.rig, err = rig.Open(ctx, rig.Options{
		Hosts:   voters + replicas,
		Voters:  voters,
		Groups:  []string{group},
		Dir:     dir,
		Root:    true,
		Folders: true,
		Hanode:  filepath.Join(d.bin, "hanode"),
		Model:   []string{filepath.Join(d.bin, "chaos"), "model"},
		NodeArgs: strings.Fields(fmt.Sprintf("--snapshot-interval %v --snapshot-threshold %d --snapshot-trailing %d",
			policy.Interval, policy.Threshold, policy.Trailing)),
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.rig.Close()) }()
	d.main, d.remote = d.rig.Hosts()[:voters], d.rig.Hosts()[voters:]
	d.client, err = client.Dial(client.Options{Endpoints: d.rig.Endpoints(), AllowPlaintext: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.client.Close()) }()
	if err := d.start(ctx); err != nil {
		return err
	}
	ratio, err := d.compareLinks(ctx)
	if err != nil {
		return err
	}
	if err := d.loseMainSite(ctx); err != nil {
		return err
	}
	if err := d.moveBack(ctx); err != nil {
		return err
	}
	if ratio < minRatio {
		return fmt.Errorf("write throughput with remote replicas is %.2fx of that with local ones, want at least %.1fx",
			ratio, minRatio)
	}
	return nil
}

func (d *drill) start(ctx context.Context) error {
	for i, h := range d.rig.Hosts() {
		s := d.rig.Founding(h)
		s.Args = []string{"--zone", "main"}
		if i >= voters {
			s.Replica, s.Args = true, []string{"--zone", "remote"}
		}
		if err := h.Start(s); err != nil {
			return err
		}
	}
	if err := d.awaitHealthy(ctx, d.main[0], replicas); err != nil {
		return err
	}
	return d.hactl(ctx, d.main, "group", "set", "--max-failovers", "0")
}

// setLink sets both directions between all hosts of different sites.
func (d *drill) setLink(p rig.Policy) (err error) {
	for _, a := range d.main {
		for _, b := range d.remote {
			err = errors.Join(err, d.rig.Link(a.Index(), b.Index()).Set(p), d.rig.Link(b.Index(), a.Index()).Set(p))
		}
	}
	return err
}

func addresses(hosts []*rig.Host) (all []string) {
	for _, h := range hosts {
		all = append(all, h.GRPC())
	}
	return all
}

func (d *drill) hactl(ctx context.Context, at []*rig.Host, args ...string) error {
	//nolint:gosec // the program under test
	cmd := exec.CommandContext(ctx, filepath.Join(d.bin, "hactl"),
		append([]string{"--plaintext", "--endpoints", strings.Join(addresses(at), ",")}, args...)...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("hactl %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

// until repeats check until it succeeds or patience is exhausted.
func until(ctx context.Context, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		if err := check(); err == nil || retry.Sleep(ctx, 5*time.Millisecond) != nil {
			return err
		}
	}
}
