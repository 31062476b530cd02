// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/fleet/podupdate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// updaterListen is where the chart probes the updater's readiness.
const updaterListen = ":7101"

// chartCmd has the commands that the Helm chart runs in its own pods.
func (a *app) chartCmd() *cobra.Command {
	u := &podupdate.Updater{Cluster: chartCluster{a}}
	inPod := func(cmd *cobra.Command, _ []string) (err error) {
		u.Log = slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), nil))
		u.Kubernetes, err = podupdate.InCluster()
		return err
	}
	cmd := noun("chart", "Commands that the Helm chart runs", &cobra.Command{
		Use:     "prepare [NODE...]",
		Short:   "Check that an upgrade may remove these nodes, and demote them",
		Args:    cobra.ArbitraryArgs,
		PreRunE: inPod,
		RunE: func(cmd *cobra.Command, leaving []string) error {
			if err := u.CheckClaims(cmd.Context(), os.Getenv("CLAIM_TEMPLATES")); err != nil {
				return err
			}
			return u.Prepare(cmd.Context(), leaving)
		},
	}, &cobra.Command{
		Use:     "update CHECKSUM",
		Short:   "Replace outdated pods whenever that is safe",
		Args:    cobra.ExactArgs(1),
		PreRunE: inPod,
		RunE:    func(cmd *cobra.Command, args []string) error { return runUpdater(cmd.Context(), u, args[0]) },
	})
	cmd.PersistentFlags().StringSliceVar(&u.Sets, "statefulsets", nil, "`names` of the release's StatefulSets")
	cmd.Hidden = true
	return cmd
}

func runUpdater(ctx context.Context, u *podupdate.Updater, checksum string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	server := &http.Server{Addr: updaterListen, Handler: u, ReadTimeout: 5 * time.Second}
	served := make(chan error, 1)
	go func() {
		served <- server.ListenAndServe()
		cancel()
	}()
	u.Run(ctx, checksum)
	_ = server.Close() // ListenAndServe has the error that matters
	if err := <-served; !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// chartCluster implements podupdate.Cluster.
type chartCluster struct{ app *app }

// with opens a new connection each time, because pods change their addresses and certificates are
// renewed.
func (c chartCluster) with(
	ctx context.Context,
	timeout time.Duration,
	fn func(context.Context, *client.Client) error,
) error {
	conn, err := c.app.connect()
	if err != nil {
		return err
	}
	c.app.client = nil
	c.app.endpoints = nil
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return errors.Join(fn(ctx, conn), conn.Close())
}

func (c chartCluster) Status(ctx context.Context) (status *pb.StatusResponse, err error) {
	err = c.with(ctx, client.DefaultTimeout, func(ctx context.Context, conn *client.Client) error {
		members, err := callOn(ctx, conn, client.Repeatable,
			unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.ListMembers, &pb.ListMembersRequest{}))
		if err != nil {
			return err
		}
		status, err = callOn(ctx, conn, client.Repeatable,
			unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.Status, &pb.StatusRequest{}))
		if err == nil {
			status.Members = members.GetMembers() // the leader's view of who is reachable
		}
		return err
	})
	return status, err
}

func (c chartCluster) Switchover(ctx context.Context, group string) error {
	return c.with(ctx, adapter.DefaultLoadTimeout+2*time.Minute, func(ctx context.Context, conn *client.Client) error {
		_, err := callOn(
			ctx,
			conn,
			client.Once,
			unary(pb.NewGroupServiceClient, pb.GroupServiceClient.Switchover, &pb.SwitchoverRequest{
				Group:  group,
				Reason: "pod update",
			}),
		)
		return err
	})
}

func (c chartCluster) Demote(ctx context.Context, nodes []string) error {
	return c.with(ctx, time.Minute, func(ctx context.Context, conn *client.Client) error {
		_, err := c.app.retire(ctx, conn, nodes, true)
		return err
	})
}
