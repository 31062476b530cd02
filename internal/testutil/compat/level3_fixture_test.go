// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
)

func TestFixture_Level3(t *testing.T) {
	t.Parallel()
	const resolutions = 3 // each request is counted by minute, by hour and by day
	dir := unpack(t, "level3", "cluster")
	for name, c := range map[string]struct {
		config  node.Config
		reports uint64
	}{
		"data directory": {node.Config{DataDir: filepath.Join(dir, "data")}, 2},
		"backup": {
			node.Config{DataDir: t.TempDir(), Restore: node.RestoreConfig{From: filepath.Join(dir, "store")}},
			1,
		},
	} {
		withLeader(t, c.config, func(n *node.Node) {
			state, served, failed := n.Machine(), uint64(0), uint64(0)
			for _, p := range state.Requests("chat") {
				served += p.GetCounts().GetServed()
				failed += p.GetCounts().GetFailed()
			}
			// The second process fails the 7 requests that the first had in flight.
			if served != resolutions*100*c.reports || failed != resolutions*(2*c.reports+7*(c.reports-1)) {
				t.Errorf("%s: %d requests served, %d failed", name, served, failed)
			}
			last := state.RequestReports("chat")
			if len(last) != 1 ||
				last[0].GetInFlight() != 7 ||
				last[0].GetProcess() != c.reports ||
				last[0].GetUnixMs() == 0 {
				t.Errorf("%s: last reports %v", name, last)
			}
			if g, _ := state.Group("chat"); state.FeatureLevel() < feature.Level3 || g.GetFailoversSinceCalm() != 0 {
				t.Errorf("%s: level %d, group %v", name, state.FeatureLevel(), g)
			}
			spans, cursor := state.Availability("chat")
			var outages strings.Builder
			for _, span := range spans {
				if span.GetUpMs() > 0 {
					fmt.Fprintf(&outages, "up %d, ", span.GetUpMs())
				}
				for _, down := range span.GetDown() {
					fmt.Fprintf(&outages, "%s %d, ",
						strings.TrimPrefix(down.GetCause().String(), "OUTAGE_CAUSE_"), down.GetDownMs())
				}
			}
			if strings.Count(outages.String(), level3Outages) != int(c.reports) || cursor.GetPausedMs() != 600 {
				t.Errorf("%s: outages %s cursor %v", name, &outages, cursor)
			}
		})
	}
}

// withLeader runs a one-node cluster for the duration of use.
func withLeader(t *testing.T, cfg node.Config, use func(*node.Node)) {
	t.Helper()
	cfg.NodeID, cfg.Listen, cfg.BootstrapExpect, cfg.Certificates = "n1", "127.0.0.1:0", 1, []*node.Certificate{
		nodeCertificate(t),
	}
	n, err := node.Open(cfg)
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	defer func() {
		cancel()
		must(t, errors.Join(<-done, n.Close()))
	}()
	wait.Until(t, time.Minute, func() error {
		if ready, reason := n.Ready(); !ready || !n.Leading() {
			return errors.New("the node is not a ready leader: " + reason)
		}
		return nil
	})
	use(n)
}

// level3Outages are the outages and uptimes, in milliseconds, that each batch of commands in the
// fixture records.
const level3Outages = "NO_QUORUM 1600, up 2400, NO_QUORUM 700, up 800, NO_QUORUM 1300, up 3800, NODE_LOST 1500, " +
	"up 4800, SERVER_FAILED 500, " +
	"up 4900, SWITCHOVER 300, up 3500, NO_QUORUM 600, up 1099, UNREACHABLE 100, up 100, REQUESTS_FAILING 100, "
