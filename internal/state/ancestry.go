// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxAncestors keeps the ancestry within an archive's header and a backup's manifest.
const maxAncestors = 200

// WithAncestors returns the settings with more ancestors. A cluster is listed once, with its
// newest backup. Below feature level 3, nothing is recorded.
func WithAncestors(c *pb.ClusterSettings, more ...*pb.Ancestor) *pb.ClusterSettings {
	if FeatureLevel(c) < feature.Level3 {
		return c
	}
	c = clone(c)
	for _, a := range more {
		i := slices.IndexFunc(c.GetAncestors(), func(known *pb.Ancestor) bool {
			return known.GetClusterId() == a.GetClusterId()
		})
		if i < 0 {
			c.Ancestors = append(c.Ancestors, a)
		} else if a.GetIndex() >= c.GetAncestors()[i].GetIndex() {
			c.Ancestors[i] = a
		}
	}
	if excess := len(c.GetAncestors()) - maxAncestors; excess > 0 {
		// The oldest stay, because a configuration may still name one of them.
		c.Ancestors = slices.Delete(c.Ancestors, maxAncestors/2, maxAncestors/2+excess)
	}
	return c
}
