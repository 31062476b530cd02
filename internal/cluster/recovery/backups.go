// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/status"

	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// storeTimeout keeps a store that was lost with the main site from delaying a plan.
const storeTimeout = 5 * time.Second

// backupWarnings looks in the survivors' stores for a backup that has more than their logs.
func (n *Node) backupWarnings(ctx context.Context, p *plan) (warnings []string) {
	ctx, cancel := context.WithTimeout(
		transport.Outgoing(ctx, p.GetClusterId(), raft.ServerID(n.Peers.Introduce().GetNodeId()), ""),
		storeTimeout,
	)
	defer cancel()
	ids := survivorIDs(p.RecoveryPlan)
	listings := make([]*pb.ListStoresResponse, len(ids))
	errs := make([]error, len(ids))
	var asking sync.WaitGroup
	for i, id := range ids {
		asking.Go(func() {
			conn, err := n.Peers.Dial(p.answers[id].address)
			errs[i] = err
			if err == nil {
				listings[i], errs[i] = pb.NewBackupPeerServiceClient(conn).ListStores(ctx, &pb.ListStoresRequest{})
				_ = conn.Close()
			}
		})
	}
	asking.Wait()
	latest := p.GetSurvivors()[0].GetLastUnixMs()
	restored := ""
	highest := p.GetSurvivors()[0].GetLastIndex()
	newer := ""
	for i, id := range ids {
		if errs[i] != nil {
			warnings = append(warnings, fmt.Sprintf("cannot check whether the store of node %s has a newer backup: %s",
				id, status.Convert(errs[i]).Message()))
		}
		for _, store := range listings[i].GetStores() {
			for _, b := range store.GetBackups() {
				usable := b.GetStatus() == "good" || b.GetStatus() == "unverified"
				successor := slices.ContainsFunc(b.GetSummary().GetAncestors(), func(a *pb.Ancestor) bool {
					return a.GetClusterId() == p.GetClusterId()
				})
				if usable && successor && b.GetCreatedUnixMs() > latest {
					latest = b.GetCreatedUnixMs()
					restored = fmt.Sprintf(
						"cluster %s was restored from this one, and its backup %s is newer than the survivors' logs: "+
							"unless it was a rehearsal, use that cluster or its backups instead of recovering",
						b.GetClusterId(), b.GetName(),
					)
				}
				if usable && b.GetClusterId() == p.GetClusterId() && b.GetIndex() > highest {
					highest = b.GetIndex()
					newer = fmt.Sprintf("%s in %s of node %s", b.GetName(), store.GetLocation(), id)
				}
			}
		}
	}
	if restored != "" {
		warnings = append(warnings, restored)
	}
	if newer != "" {
		warnings = append(
			warnings,
			fmt.Sprintf("the backup %s is newer than the survivors' logs (it reaches entry %d): to keep its writes, "+
				"copy it now, because retention may remove it, "+
				"and run 'hactl backup restore --from COPY' after the recovery",
				newer, highest),
		)
	}
	return warnings
}
