// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"net/http"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// A node that cannot vote must not count toward a disruption budget, although its gate serves.
func TestBudgetProbe(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		fault func(*grayCluster)
		want  int
	}{
		"isolated":     {func(c *grayCluster) { c.isolate(c.standby) }, http.StatusServiceUnavailable},
		"stalled disk": {func(c *grayCluster) { c.standby.Log.Stall() }, http.StatusServiceUnavailable},
		"no node is healthy": {func(c *grayCluster) {
			for _, m := range c.Members {
				m.Log.Stall()
			}
		}, http.StatusOK},
	} {
		t.Run(name, func(t *testing.T) {
			withGrayCluster(t, func(_ *testing.T, c *grayCluster) {
				tc.fault(c)
				wait.Elapse(15 * time.Second)
				c.wantProbe(c.standby, "/readyz?budget=true", tc.want)
				c.wantProbe(c.holder, "/readyz?budget=true", http.StatusOK)
				c.heal()
			})
		})
	}
}
