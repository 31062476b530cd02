// SPDX-License-Identifier: Apache-2.0

package node

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/observe/clustermetrics"
)

// openMetrics registers the metrics of the cluster, the storage and the gRPC server.
func (n *Node) openMetrics() {
	status := &clustermetrics.Status{
		NodeID: n.cfg.NodeID, Version: n.cfg.Version, Read: n.services.LocalStatus,
		Leads: func() bool { return n.raft.State() == raft.Leader },
		Age:   func(index uint64) time.Duration { return max(0, n.cfg.Clock.Now().Sub(n.dir.Log.StoredAt(index))) },
	}
	outages := clustermetrics.NewOutages(n.machine, n.services.RunOut, n.shownNew)
	n.httpServer.Registry.MustRegister(slices.Concat(
		[]prometheus.Collector{status, n.divergedMetric()}, outages.Collectors(), clustermetrics.Storage(n.dir),
		n.grpcServer.Collectors())...)
	if n.httpListener != nil {
		n.tasks.Add(tasks.NodeOptional, "measure outages", outages.Run)
	}
}
