// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"testing"

	"github.com/hastate/hastate/internal/process/proc"
)

// newAddress finds a free loopback address for one node. It is no other's while that is down: a node comes back at the same one.
func newAddress(tb testing.TB) string {
	tb.Helper()
	all, err := proc.Addresses(1)
	if err != nil {
		tb.Fatal(err)
	}
	return all[0]
}
