// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/hanode/launch"
)

const nodes = 3

// cluster is three real nodes on loopback.
type cluster struct {
	*launch.Cluster
	o options
}

func startCluster(ctx context.Context, o options, dir string) (*cluster, error) {
	hosts, err := launch.NewHosts(nodes, o.hanode, dir)
	if err != nil {
		return nil, err
	}
	c, err := launch.New(hosts, client.Options{Name: "soak"})
	if err != nil {
		return nil, err
	}
	for _, h := range hosts {
		err := c.StartNode(h, "--profile", o.profile, "--pprof",
			// The node's own port stands for a model server that is always there.
			"--instance-kind", "tcp", "--instance-target", h.GRPC, "--instance-address", h.GRPC,
			"--instance-promote", "true", "--instance-demote", "true",
			"--snapshot-threshold", "2048", "--snapshot-trailing", "2048", // a snapshot every minute or two
		)
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if _, err := c.AwaitLeader(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("%w%s", err, c.Logs(launch.AllLines)), c.Close())
	}
	return &cluster{Cluster: c, o: o}, nil
}
