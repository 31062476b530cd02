// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// membershipTimeout allows for an election.
const membershipTimeout = 30 * time.Second

// callCluster calls the cluster with the certificate of the host's own node, at that node unless
// there are endpoints.
func callCluster(
	ctx context.Context,
	endpoints []string,
	call func(context.Context, pb.ClusterServiceClient) error,
) error {
	o := HostUnit.installedOptions()
	certificate, err := config.OpenTLS(o)
	if err != nil {
		return err
	}
	// A new leader waits for stopped members before its first change, longer than the default
	// attempt.
	settings := client.Options{
		NoDiscovery:    true,
		Endpoints:      endpoints,
		AllowPlaintext: o.AllowPlaintext,
		AttemptTimeout: membershipTimeout / 3,
	}
	if len(endpoints) == 0 {
		settings.Endpoints = append([]string{cmp.Or(o.Advertise, o.Listen)}, o.Join...)
	}
	if certificate != nil {
		settings.DialOptions = []grpc.DialOption{grpc.WithTransportCredentials(certificate.Mutual())}
	}
	c, err := client.Dial(settings)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()
	return c.Call(ctx, client.Repeatable, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		return call(ctx, pb.NewClusterServiceClient(conn))
	})
}

// leave removes a stopped node from the cluster, unless it is no member.
func (a applier) leave(ctx context.Context, unit Unit, endpoints []string, force bool) error {
	id := unit.installedOptions().NodeID
	err := callCluster(ctx, endpoints, func(ctx context.Context, c pb.ClusterServiceClient) error {
		_, err := c.RemoveMember(ctx, &pb.RemoveMemberRequest{NodeId: id, Force: force})
		return err
	})
	if err != nil && !errors.Is(err, hastate.ErrNotFound) {
		return fmt.Errorf("remove %s from the cluster: %w", id, err)
	}
	fmt.Fprintln(a.out, id, "has left the cluster")
	return nil
}

// removeServers removes stopped servers from the cluster, and deletes their files. Their data is
// only a copy of the voters'. A server that is still a member keeps its files, so the next install
// tries again.
func (a applier) removeServers(ctx context.Context, units []Unit) error {
	for _, unit := range units {
		if err := a.leave(ctx, unit, nil, true); err != nil {
			return fmt.Errorf("%w\nthat node is stopped: run this command again when the cluster has a quorum", err)
		}
		err := os.RemoveAll(filepath.Join(provision.ServerDataDir, string(unit)))
		for _, path := range installedPaths() {
			isKey := filepath.Dir(path) == unit.configDir() && storedAt(path) != ""
			if isKey || strings.HasPrefix(path, unit.dropInDir()+"/") {
				err = errors.Join(err, (*hostFile)(nil).write(path))
			}
		}
		if err = errors.Join(err, os.RemoveAll(unit.configDir())); err != nil {
			return err
		}
	}
	return nil
}

// Remove stops all nodes, and removes them from the cluster. If the cluster refuses to lose the
// host's vote, the host's own node runs again.
func Remove(ctx context.Context, force bool, stdout io.Writer) error {
	a := applier{out: stdout}
	var others []string
	id := HostUnit.installedOptions().NodeID
	if id == "" {
		return errors.New("no node is installed on this host")
	}
	err := callCluster(ctx, nil, func(ctx context.Context, c pb.ClusterServiceClient) error {
		list, err := c.ListMembers(ctx, &pb.ListMembersRequest{})
		for _, m := range list.GetMembers() {
			if m.GetNodeId() != id && m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER {
				others = append(others, m.GetAddress())
			}
		}
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("%w\nnothing was changed; to stop the nodes without the cluster, remove the hastate package",
			err)
	case len(others) < 2:
		return errors.New("fewer than two other hosts vote, so the cluster would lose its quorum: " +
			"add a host first, or remove the hastate package to end the cluster")
	}
	ctx = context.WithoutCancel(ctx)
	_, _ = systemctl(ctx, "stop", applyService) // usually there is none
	for _, unit := range installedServers() {
		if _, err := a.activate(ctx, unit, unitState{}, false); err != nil {
			return err
		}
		if err := a.removeServers(ctx, []Unit{unit}); err != nil {
			return err
		}
	}
	if _, err = a.activate(ctx, HostUnit, unitState{}, false); err == nil {
		err = a.leave(ctx, HostUnit, others, force)
	}
	if err != nil {
		_, restartErr := a.activate(ctx, HostUnit, unitState{Active: true, Enabled: true}, false)
		return errors.Join(err, restartErr)
	}
	if slices.Contains(installedPaths(), keepalivedPath) {
		_, err = systemctl(ctx, "disable", "--now", "keepalived")
	}
	fmt.Fprintln(a.out, "kept", configDir, "and /var/lib/hanode, which must be empty before this host can join again")
	return err
}
