// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/proc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const nodes = 3

// cluster is three real nodes on loopback.
type cluster struct {
	o         options
	dir       string
	endpoints []string
	// web has the metrics of the nodes.
	web    []string
	procs  []*proc.Process
	client *client.Client
}

func startCluster(ctx context.Context, o options, dir string) (*cluster, error) {
	all, err := proc.Addresses(2 * nodes)
	if err != nil {
		return nil, err
	}
	c := &cluster{o: o, dir: dir, procs: make([]*proc.Process, nodes), endpoints: all[:nodes], web: all[nodes:]}
	c.client, err = client.Dial(client.Options{Endpoints: c.endpoints, Name: "soak"})
	if err != nil {
		return nil, err
	}
	for i := range nodes {
		if err := c.startNode(i); err != nil {
			return nil, errors.Join(err, c.stop())
		}
	}
	_, err = c.client.Sessions(hastate.DefaultGroup).Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "started"}})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("wait for the cluster: %w\n%s", err, c.tails()), c.stop())
	}
	return c, nil
}

func (c *cluster) startNode(i int) (err error) {
	id := fmt.Sprintf("n%d", i+1)
	args := []string{
		"run", "--node-id", id, "--data-dir", c.dataDir(i), "--listen", c.endpoints[i],
		"--bootstrap-expect", strconv.Itoa(nodes), "--join", strings.Join(c.endpoints, ","), "--profile", c.o.profile,
		// The node's own port stands for a model server that is always there.
		"--http-listen", c.web[i], "--pprof", "--instance-kind", "tcp", "--instance-target", c.endpoints[i],
		"--instance-address", c.endpoints[i], "--instance-promote", "true", "--instance-demote", "true",
		"--snapshot-threshold", "2048", "--snapshot-trailing", "2048", // a snapshot every minute or two
	}
	c.procs[i], err = proc.Start(proc.Spec{Name: "node " + id, Path: c.o.hanode, Args: args})
	return err
}

// dataDir is the folder of a node.
func (c *cluster) dataDir(i int) string { return filepath.Join(c.dir, fmt.Sprintf("n%d", i+1)) }

func (c *cluster) tails() string {
	var b strings.Builder
	for _, p := range c.procs {
		if p != nil {
			fmt.Fprintf(&b, "--- %s ---\n%s\n", p.Spec.Name, p.Tail())
		}
	}
	return b.String()
}

func (c *cluster) stop() error {
	errs := []error{c.client.Close()}
	for _, p := range c.procs {
		if p != nil {
			errs = append(errs, p.Kill())
		}
	}
	return errors.Join(errs...)
}
