// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/hastate/hastate/bench/report"
	"github.com/hastate/hastate/bench/system"
)

const listVerb = "list"

// What hactl may take, whatever the number of sessions.
const (
	maxListMB       = 100
	maxListCPURatio = 0.5
)

// listPlan has the flags of the verb list.
type listPlan struct {
	bin         string
	dir         string
	keys        int
	valueBytes  int
	repetitions int
}

// listCost is what a command-line client takes to write all keys to a file.
type listCost struct {
	// CPUSeconds is user and system time.
	CPUSeconds float64 `json:"cpu_s"`
	// PeakMB is the most resident memory, in millions of bytes.
	PeakMB float64 `json:"peak_mb"`
}

// runList is main of the verb list. It prints one line of JSON, and fails if hactl takes too much.
func runList(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	p, err := parseList(args, stderr)
	if code, ended := refused("bench "+listVerb, err, stderr); ended {
		return code
	}
	if err := p.compare(ctx, stdout); err != nil {
		_, _ = fmt.Fprintf(stderr, "bench %s: %v\n", listVerb, err)
		return 1
	}
	return 0
}

func parseList(args []string, stderr io.Writer) (p listPlan, err error) {
	fs := newFlags("bench "+listVerb, stderr)
	fs.StringVar(&p.bin, "bin", "bin", "directory with hanode, hactl and etcdctl")
	fs.StringVar(&p.dir, "dir", "", "directory for the data (default: that for temporary files)")
	fs.IntVar(&p.keys, "keys", 1_000_000, "sessions to list")
	fs.IntVar(&p.valueBytes, "value", 200, "bytes of a value")
	fs.IntVar(&p.repetitions, "repetitions", 3, "how often each client lists")
	if err := fs.Parse(args); err != nil {
		return p, err
	}
	if fs.NArg() > 0 || min(p.keys, p.valueBytes, p.repetitions) < 1 {
		return p, errors.New("give only flags, with numbers above 0")
	}
	return p, nil
}

func (p listPlan) compare(ctx context.Context, stdout io.Writer) error {
	ours, err := p.measure(ctx, system.Hastate{Program: filepath.Join(p.bin, "hanode"), LogStore: "segments"}, "hactl")
	if err != nil {
		return fmt.Errorf("hactl: %w", err)
	}
	theirs, err := p.measure(ctx, system.Etcd{}, "etcdctl")
	if err != nil {
		return fmt.Errorf("etcdctl: %w", err)
	}

	ratio := ours.CPUSeconds / theirs.CPUSeconds
	err = json.NewEncoder(stdout).Encode(map[string]any{
		"keys": p.keys, "hactl": ours, "etcdctl": theirs, "cpu_vs_etcdctl": ratio,
	})
	if err == nil && (ours.PeakMB >= maxListMB || ratio > maxListCPURatio) {
		err = fmt.Errorf("hactl must take under %d MB, and at most %v of etcdctl's CPU time", maxListMB, maxListCPURatio)
	}
	return err
}

// measure fills a new cluster, and returns the median CPU time and the highest peak of its client.
func (p listPlan) measure(ctx context.Context, s system.System, program string) (cost listCost, err error) {
	dir, err := os.MkdirTemp(p.dir, "hastate-bench-list-")
	if err != nil {
		return cost, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	cluster, err := s.Start(ctx, dir)
	if err != nil {
		return cost, err
	}
	defer func() { err = errors.Join(err, cluster.Stop()) }()
	args, err := p.fill(ctx, cluster)
	if err != nil {
		return cost, fmt.Errorf("fill the cluster: %w", err)
	}

	var times []float64
	for range p.repetitions {
		cmd := exec.CommandContext(ctx, filepath.Join(p.bin, program), args...) //nolint:gosec // the user names it
		cmd.Env = []string{"HOME=" + dir}
		run, err := p.list(cmd, filepath.Join(dir, "list.json"))
		if err != nil {
			return cost, err
		}
		times = append(times, run.CPUSeconds)
		cost.PeakMB = max(cost.PeakMB, run.PeakMB)
	}
	cost.CPUSeconds = report.Median(times)
	return cost, nil
}

// fill writes the keys, and returns the arguments that list them.
func (p listPlan) fill(ctx context.Context, cluster *system.Cluster) (args []string, err error) {
	conn, err := cluster.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	lister, ok := conn.(system.Lister)
	if !ok {
		return nil, errors.New("this system has no command-line client")
	}
	value := make([]byte, p.valueBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value) // it never fails
	for first := 0; first < p.keys; first += system.MaxBatch {
		if err := lister.PutBatch(ctx, first, min(first+system.MaxBatch, p.keys), value); err != nil {
			return nil, err
		}
	}
	return lister.ListArgs(ctx)
}

// list runs a client once, and checks that it has listed every key.
func (p listPlan) list(cmd *exec.Cmd, path string) (cost listCost, err error) {
	out, err := os.Create(path)
	if err != nil {
		return cost, err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	var stderr bytes.Buffer
	cmd.Stdout = out
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		return cost, err
	}
	cost.PeakMB = system.FollowPeakMB(cmd.Process.Pid)
	if err := cmd.Wait(); err != nil {
		return cost, fmt.Errorf("%w: %s", err, &stderr)
	}
	cost.CPUSeconds = (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds()

	// Both clients write this field once for each key.
	words := bufio.NewReader(io.NewSectionReader(out, 0, 1<<62))
	listed := 0
	for err == nil {
		var word []byte
		word, err = words.ReadBytes('"')
		if string(word) == `create_revision"` {
			listed++
		}
	}
	if listed != p.keys {
		return cost, fmt.Errorf("it has listed %d of %d keys before: %w", listed, p.keys, err)
	}
	return cost, nil
}
