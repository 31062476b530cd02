// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
)

// chooseSettings sets source. members are those that respond, the best informed first. It needs mu.
//
// It keeps the settings while any member has them, so that a rolling change switches them once.
// Members with a model server come first, because they check the requests. But routes to a new
// model cannot wait for the last member: by then, the servers of the model that it replaces are
// gone.
func (f *follower) chooseSettings(members []*member) {
	// A member without a quorum may not have learned yet that it is outdated.
	current := slices.DeleteFunc(slices.Clone(members), func(m *member) bool {
		return m.table.Outdated || !m.table.Quorum && members[0].table.Quorum
	})
	if len(current) > 0 {
		members = current
	} else if f.source != nil && !f.source.Outdated {
		return
	}

	preferred := members
	if f.source != nil && f.source.HasServer ||
		slices.ContainsFunc(members, func(m *member) bool { return m.table.HasServer }) {
		preferred = slices.DeleteFunc(slices.Clone(members), func(m *member) bool { return !m.table.HasServer })
	}
	same := slices.IndexFunc(preferred, func(m *member) bool {
		return f.source != nil && reflect.DeepEqual(m.table.Settings, f.source.Settings)
	})
	if len(preferred) > 0 {
		f.source = preferred[max(0, same)].table
	}
	groups := members[0].table.Groups
	f.noteGroups(groups)
	for _, m := range members {
		if f.supersedes(m.table.Settings, f.source.Settings, groups) {
			f.source = m.table
		}
	}
}

// noteGroups updates appeared.
func (f *follower) noteGroups(groups map[string]routing.Group) {
	f.updates++
	appeared := make(map[string]int, len(groups))
	for name := range groups {
		appeared[name] = cmp.Or(f.appeared[name], f.updates)
	}
	f.appeared = appeared
}

// supersedes reports whether next serves every model name that current does, and one of them
// better: from a group that has a primary where current's has none, or from a newer one.
func (f *follower) supersedes(next, current proxy.Settings, groups map[string]routing.Group) (better bool) {
	serves := func(group string) bool { return groups[group].Primary.Node != "" }
	from := groupsByMatch(current)
	to := groupsByMatch(next)
	routed := map[string]bool{}
	for match, group := range from {
		routed[group] = true
		if serves(group) && !serves(to[match]) {
			return false
		}
	}
	for match, group := range to {
		old := from[match]
		better = better || serves(group) && !routed[group] && (!serves(old) || f.appeared[group] > f.appeared[old])
	}
	return better && len(from) > 0
}

// groupsByMatch returns the group of each route, by the route's host, path and model.
func groupsByMatch(s proxy.Settings) map[[3]string]string {
	groups := map[[3]string]string{}
	for _, r := range slices.Backward(s.Routes) { // the first one wins
		groups[[3]string{r.Host, r.Path, r.Model}] = cmp.Or(r.Group, s.Group, hastate.DefaultGroup)
	}
	return groups
}
