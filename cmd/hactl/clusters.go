// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/status/problem"
)

// compareTimeout is the most that an unresponsive endpoint delays a command other than status.
const compareTimeout = silentAfter / 4

// mixedClusters returns one problem if the endpoints that respond in time belong to different
// clusters, and none otherwise. A command would act on whichever cluster responds first.
func (a *app) mixedClusters(ctx context.Context, timeout time.Duration) []problem.Problem {
	if len(a.endpoints) < 2 || a.tunneled { // a login would outlast the timeout
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	clusters := make([]string, len(a.endpoints))
	var asking sync.WaitGroup
	for i, e := range a.endpoints {
		asking.Go(func() { clusters[i] = a.statusOf(ctx, e).GetHeader().GetClusterId() })
	}
	asking.Wait()
	endpoints := map[string][]string{}
	for i, cluster := range clusters {
		if cluster != "" {
			endpoints[cluster] = append(endpoints[cluster], a.endpoints[i])
		}
	}
	if len(endpoints) < 2 {
		return nil
	}
	var parts []string
	for _, cluster := range slices.Sorted(maps.Keys(endpoints)) {
		parts = append(parts, fmt.Sprintf("%s in cluster %.64q", listed(endpoints[cluster]), cluster))
	}
	return []problem.Problem{problem.New(problem.MixedClusters, problem.Subject{},
		"the endpoints belong to different clusters (%s), and commands go to whichever responds first",
		strings.Join(parts, "; ")).Fix("name the nodes of one cluster in --endpoints")}
}

// warnOfMixedClusters prints that problem before a command acts. Status lists it itself.
func (a *app) warnOfMixedClusters(cmd *cobra.Command) {
	if cmd.Name() == "status" && cmd.Parent() == cmd.Root() {
		return
	}
	for _, p := range a.mixedClusters(cmd.Context(), compareTimeout) {
		_, _ = fmt.Fprintln(a.err, "warning:", p) // the command goes on
	}
}
