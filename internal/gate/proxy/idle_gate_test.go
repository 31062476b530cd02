// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"testing"

	"github.com/hastate/hastate/internal/gate/routing"
)

// emptyCluster has no nodes.
type emptyCluster struct{}

func (emptyCluster) Primary(string) routing.Primary { return routing.Primary{Exists: true} }

func (emptyCluster) Standbys(string) []string { return nil }

func (emptyCluster) Peer(string) (routing.Peer, bool) { return routing.Peer{}, false }

func (emptyCluster) Changed() <-chan struct{} { return nil }

// newIdleGate returns a gate that does not run. Package gatetest has running ones, but it imports
// this package, so only package proxy_test can use it.
func newIdleGate(t *testing.T, cfg Config) *Gate {
	t.Helper()
	cfg.Node = "n1"
	cfg.Cluster = emptyCluster{}
	g, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return g
}
