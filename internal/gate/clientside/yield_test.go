// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// If yields counted as crashes, the request would have its last try after two, and keep its spare.
func TestYield_DoesNotCountAsACrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &scriptedPool{}
		gatetest.Visit(t, pool.start(t)).Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))

		for yields := range 4 {
			wait.Elapse(2 * time.Second)
			var spare *gatetest.Node
			for _, node := range pool.nodes {
				if node.Server().Count().Balanced > 0 {
					spare = node
				}
			}
			if spare == nil {
				t.Fatalf("the request has ended after %d yields", yields)
			}

			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			err := spare.Gate.Vacate(ctx, "default", time.Second, func() bool { return true })
			cancel()
			if err != nil {
				t.Fatalf("the request keeps its spare after %d yields", yields)
			}
		}
	})
}
