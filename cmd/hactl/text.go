// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Short names for the wording that hactl shares with the dashboard.
var (
	enum      = describe.Enum
	escape    = describe.Escape
	isUnsafe  = describe.IsUnsafe
	modelText = describe.Model
	phaseNow  = describe.Phase
)

const expired = describe.Expired

func tagsText(tags *pb.InstanceTags) string {
	var parts []string
	if tags.GetNoFailover() {
		parts = append(parts, "no-failover")
	}
	if tags.GetPriority() != 0 {
		parts = append(parts, fmt.Sprintf("priority=%d", tags.GetPriority()))
	}
	if tags.GetZone() != "" {
		parts = append(parts, "zone="+tags.GetZone())
	}
	return strings.Join(parts, ",")
}

// counted is a number of things: 1 group, 2 groups.
func counted[N int | uint32](n N, what string) string {
	return describe.Count(n, what)
}

// pairsText shows a map as k=v,k=v in order.
func pairsText(m map[string]string) string {
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		parts = append(parts, k+"="+m[k])
	}
	return strings.Join(parts, ",")
}
