// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/backup/backupstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	memberTimeout = 3 * time.Second
	maxListBytes  = 64 << 20
	// listedKey names the leader's location in a request, so that a shared bucket is listed only
	// once.
	listedKey = "hastate-listed-bin"
)

// Members reaches the other members, each of which may have a store of its own.
type Members interface {
	Others() []string
	// Forward runs call with a connection to a member. Its calls count as forwarded there.
	Forward(ctx context.Context, id string, call func(context.Context, grpc.ClientConnInterface) error) error
}

// memberStores is what the other members have in their stores.
type memberStores struct {
	backups []backupstore.Backup
	// holders maps the name of a backup to the members that have it.
	holders map[string][]string
	// listed are the members that have a store and have listed it.
	listed []string
	// failures has a line for each member whose store could not be listed.
	failures []string
}

func (s *Scheduler) listMembers(ctx context.Context) memberStores {
	found := memberStores{holders: map[string][]string{}}
	if s.Members == nil {
		return found
	}
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	ids := s.Members.Others()
	listings := make([]*pb.ListBackupsResponse, len(ids))
	errs := make([]error, len(ids))
	var asking sync.WaitGroup
	for i, id := range ids {
		asking.Go(func() {
			errs[i] = s.Members.Forward(ctx, id, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
				ctx = metadata.AppendToOutgoingContext(ctx, listedKey, s.plan.To)
				listings[i], err = pb.NewBackupServiceClient(cc).ListBackups(
					ctx,
					&pb.ListBackupsRequest{},
					grpc.MaxCallRecvMsgSize(maxListBytes),
				)
				return err
			})
		})
	}
	asking.Wait()
	for i, id := range ids {
		if errs[i] != nil {
			found.failures = append(found.failures,
				fmt.Sprintf("node %s (%.200s)", id, grpcstatus.Convert(errs[i]).Message()))
		} else if listings[i].GetLocation() != "" {
			found.listed = append(found.listed, id)
		}
		for _, b := range listings[i].GetBackups() {
			found.backups = append(found.backups, backupstore.FromProto(b))
			found.holders[b.GetName()] = append(found.holders[b.GetName()], id)
		}
	}
	return found
}

// with adds this node's backups. It returns each name once, newest first.
func (m memberStores) with(own []backupstore.Backup) (all []backupstore.Backup) {
	seen := map[string]bool{}
	for _, b := range slices.Concat(own, m.backups) {
		if !seen[b.Name] {
			seen[b.Name] = true
			all = append(all, b)
		}
	}
	backupstore.SortNewestFirst(all)
	return all
}
