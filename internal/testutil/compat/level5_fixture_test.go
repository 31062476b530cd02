// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/node"
)

func TestFixture_Level5(t *testing.T) {
	t.Parallel()
	dir := unpack(t, "level5", "cluster")
	restore := node.RestoreConfig{From: filepath.Join(dir, "archive.hasnap")}
	// A quota counts these bytes on every node, so they must never change.
	bytes := map[string]uint64{"in-file": 48, "only-from-log": 60, "second": 46}
	for name, c := range map[string]struct {
		config node.Config
		groups []string
	}{
		"data directory": {node.Config{DataDir: filepath.Join(dir, "data")}, []string{"in-file", "only-from-log", "second"}},
		"archive":        {node.Config{DataDir: t.TempDir(), Restore: restore}, []string{"in-file", "second"}},
	} {
		withLeader(t, c.config, func(n *node.Node) {
			state := n.Machine()
			if state.FeatureLevel() != feature.Level5 || !slices.Equal(state.SessionGroups(), c.groups) {
				t.Errorf("%s: level %d, groups %v", name, state.FeatureLevel(), state.SessionGroups())
			}
			for _, group := range c.groups {
				g, _ := state.Group(group)
				s, _, err := state.Session(group, "s")
				must(t, err)
				if g.GetPolicy().GetSessionQuotaBytes() != 1000 || s.GetLabels()["user"] != "ann" {
					t.Errorf("%s: %v with %v", name, g, s)
				}
				if usage := state.SessionUsage(group); usage.GetBytes() != bytes[group] {
					t.Errorf("%s: %v", name, usage)
				}
			}
		})
	}
}
