// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/proxy"
)

// NewPool starts the primary n1 and the standbys n2 and n3, which report a capacity of 2 each. It
// returns when each gate knows all three. serve handles their requests, and may be nil.
func NewPool(
	t *testing.T,
	mode proxy.Balance,
	serve func(id string, w http.ResponseWriter, r *http.Request),
	change ...func(*proxy.Config),
) []*Node {
	t.Helper()
	pooled := func(c *proxy.Config) {
		c.Balance = mode
		c.Instances[0].Kind = "llamacpp"
		SetProbeTimeout(c, Patience)
	}
	change = slices.Insert(slices.Clone(change), 0, pooled)

	w := NewWorld(t)
	w.SetStandbys("n2", "n3")
	var nodes []*Node
	for _, id := range []string{"n1", "n2", "n3"} {
		handler := func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/props" {
				fmt.Fprint(w, `{"total_slots":2}`)
			} else if serve != nil && r.URL.Path != "/v1/models" {
				serve(id, w, r)
			}
		}
		nodes = append(nodes, w.Add(id, http.HandlerFunc(handler), change...))
	}
	w.Serve(nodes[0], 7)

	for _, n := range nodes {
		capacity := func() (sum int64) {
			for _, server := range n.Pool() {
				sum += int64(server.Capacity)
			}
			return sum
		}
		Until(t, Equals("capacity", capacity, 6))
	}
	return nodes
}

// UntilReports waits until a gate's pool has a number of servers whose reports pass a test.
func UntilReports(t *testing.T, entry *Node, want int64, passes func(balance.Server) bool) {
	t.Helper()
	passing := func() (count int64) {
		for _, server := range entry.Pool() {
			if passes(server) {
				count++
			}
		}
		return count
	}
	Until(t, Equals("reports", passing, want))
}
