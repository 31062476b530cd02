// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// runningStatusTimeout bounds the question to the process that a reload would replace.
const runningStatusTimeout = 2 * time.Second

// refuseOlderMembers refuses an upgrade by reload while a member is too old, before the running
// process gives up its roles. If that process does not say, node.Open still refuses later.
func refuseOlderMembers(ctx context.Context, cfg node.Config) error {
	status, err := runningStatus(ctx, cfg)
	if err != nil || status.GetVersion() == cfg.Version {
		return nil //nolint:nilerr // a reload must also work for a node in trouble
	}
	return feature.CheckMembers(status)
}

func runningStatus(ctx context.Context, cfg node.Config) (status *pb.StatusResponse, err error) {
	options := client.Options{
		NoDiscovery:    true,
		Endpoints:      []string{cmp.Or(cfg.Advertise, cfg.Listen)},
		AllowPlaintext: cfg.AllowPlaintext,
	}
	if cfg.ClientTLS != nil {
		options.DialOptions = []grpc.DialOption{grpc.WithTransportCredentials(cfg.ClientTLS)}
	}
	running, err := client.Dial(options)
	if err != nil {
		return nil, err
	}
	defer func() { _ = running.Close() }()

	ctx, cancel := context.WithTimeout(ctx, runningStatusTimeout)
	defer cancel()
	err = running.Call(ctx, client.Repeatable, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		status, err = pb.NewClusterServiceClient(conn).Status(ctx, &pb.StatusRequest{})
		return err
	})
	return status, err
}
