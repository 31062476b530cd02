// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// newAddress finds a free loopback address for one node. It is no other's while that is down: a
// node comes back at the same one.
func newAddress(tb testing.TB) string {
	tb.Helper()
	if wait.InBubble() {
		l, err := sockets.Listen("127.0.0.1:0")
		if err != nil {
			tb.Fatal(err)
		}
		_ = l.Close() // the in-memory network does not hand out the port again
		return l.Addr().String()
	}
	all, err := proc.Addresses(1)
	if err != nil {
		tb.Fatal(err)
	}
	return all[0]
}
