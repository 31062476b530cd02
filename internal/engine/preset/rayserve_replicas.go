// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/hastate/hastate/internal/base/input"
)

// rayDashboardVariable is also what Ray's own command line reads.
const rayDashboardVariable = "RAY_DASHBOARD_ADDRESS"

// rayDashboard returns the URL of Ray's REST API, or "". It assumes the default port only for a
// local proxy that has its own default port.
func rayDashboard(target string) string {
	address := os.Getenv(rayDashboardVariable)
	if u, ok := parseURL(target); address == "" && ok && input.Loopback(u.Hostname()) && u.Port() == "8000" {
		return "http://127.0.0.1:8265"
	}
	return address
}

// awaitedReplicas returns what keeps the applications from serving, or "". The proxy of a head node
// is healthy without replicas. Without a dashboard, it has to be believed.
func (s *rayserve) awaitedReplicas(ctx context.Context) string {
	if s.dashboard == nil || s.serving.Load() {
		return ""
	}
	ctx, cancel := half(ctx)
	defer cancel()
	type replica struct{ State string }
	var serve struct {
		Applications map[string]struct {
			Deployments map[string]struct {
				Target   *int `json:"target_num_replicas"`
				Replicas []replica
			}
		}
	}
	a, err := s.dashboard.get(ctx, "/api/serve/applications/")
	switch {
	case errors.Is(err, errRefused), err == nil && (a.missing() || a.locked()):
		return ""
	case err != nil:
		return fmt.Sprintf("Ray's dashboard (%s): %v", rayDashboardVariable, err)
	case !a.ok() || a.read(&serve) != nil:
		return fmt.Sprintf("Ray's dashboard (%s): %s", rayDashboardVariable, a)
	}
	for _, app := range slices.Sorted(maps.Keys(serve.Applications)) {
		for _, d := range serve.Applications[app].Deployments {
			scaledToZero := d.Target != nil && *d.Target == 0
			if !scaledToZero && !slices.Contains(d.Replicas, replica{"RUNNING"}) {
				return fmt.Sprintf("application %q has a deployment without a running replica", app)
			}
		}
	}
	return ""
}
