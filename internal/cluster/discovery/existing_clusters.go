// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/storage/datadir"
)

// soloBootstrapDelay is how long a node listens before it bootstraps a cluster alone. If it is a
// member that lost its disk, its peers are trying to reconnect, at intervals of up to 1.2 seconds.
const soloBootstrapDelay = 1500 * time.Millisecond

// existingClusters is the evidence, for a node without data, that a cluster already exists. It
// outlasts a survey in which that cluster does not respond.
type existingClusters struct {
	mu     sync.Mutex
	byNode map[string]string // guarded by mu; the cluster of each node that was seen with data
}

// note records whether a node holds the data of a cluster.
func (e *existingClusters) note(node, cluster string, hasData bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.byNode == nil {
		e.byNode = map[string]string{}
	}
	if !hasData || cluster == "" {
		delete(e.byNode, node)
	} else if len(e.byNode) < datadir.MaxAddresses {
		e.byNode[node] = cluster
	}
}

// first returns one node that was seen with data, and its cluster; empty if there is none.
func (e *existingClusters) first() (node, cluster string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.byNode) == 0 {
		return "", ""
	}
	node = slices.Min(slices.Collect(maps.Keys(e.byNode)))
	return node, e.byNode[node]
}

// whyNotBootstrap says what forbids a new cluster now, empty if nothing does.
func (d *Discovery) whyNotBootstrap() string {
	if node, cluster := d.existing.first(); node != "" {
		return fmt.Sprintf(
			"not bootstrapping: node %.64q belongs to the existing cluster %.64q, which does not respond now; "+
				"if that cluster is permanently gone, restart this node",
			node, cluster,
		)
	}
	// Only a node that has joined a cluster has an admission number.
	if d.identity.Admission(d.cfg.NodeID) > 0 {
		return fmt.Sprintf(
			"not bootstrapping: this node was admitted to the existing cluster %s, which does not respond now",
			d.identity.ClusterID(),
		)
	}
	// A sole founder first listens for a cluster that still has it as a member. That is pointless
	// with port 0, because no cluster can know a port that the kernel has just chosen.
	_, port, _ := net.SplitHostPort(d.cfg.Listen)
	mayBeCalled := port != "0"
	if d.cfg.BootstrapExpect == 1 && mayBeCalled && time.Since(d.enteredAt) < soloBootstrapDelay {
		return "listening for an existing cluster before bootstrapping a new one"
	}
	return ""
}
