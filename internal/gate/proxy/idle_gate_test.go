// SPDX-License-Identifier: Apache-2.0

package proxy

import "testing"

// emptyCluster has no nodes.
type emptyCluster struct{}

func (emptyCluster) Primary(string) Primary { return Primary{Exists: true} }

func (emptyCluster) Standbys(string) []string { return nil }

func (emptyCluster) Peer(string) (Peer, bool) { return Peer{}, false }

func (emptyCluster) Changed() <-chan struct{} { return nil }

// newIdleGate returns a gate that does not run. Package gatetest has running ones, but it imports
// this package, so only package gate_test can use it.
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
