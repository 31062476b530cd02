// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
)

func TestChooseSettings_FollowsAChangeOfModels(t *testing.T) {
	const before, replaced, added, removed = "chat=old other=other", "chat=new other=other", "chat=old other=other code=code", "chat=old"
	const outdated = "chat=first other=other"
	// A step has the groups, with ! if there is no primary, and the routes of a witness. The one
	// watched server always has before.
	type step struct{ groups, witness, want string }
	for name, steps := range map[string][]step{
		"a replacement is used once it serves": {
			{"old other !new", replaced, before},
			{"old other new", replaced, replaced},
			{"!old other new", replaced, replaced},
		},
		"a failed replacement is left again": {
			{"old other new", replaced, replaced},
			{"old other !new", replaced, before},
		},
		"a new model is used at once":        {{"old other !code", added, before}, {"old other code", added, added}},
		"a model stays while it has a route": {{"old other", removed, before}, {"old !other", removed, before}},
		"unrelated routes are not taken":     {{"old other new", "talk=new", before}},
		"an older group is the last resort": {
			{"old other first", outdated, before},
			{"!old other first", outdated, outdated},
		},
	} {
		f := &follower{}
		for _, s := range append([]step{{"old other !first", before, before}}, steps...) {
			groups := map[string]routing.Group{}
			for group := range strings.FieldsSeq(s.groups) {
				name, down := strings.CutPrefix(group, "!")
				groups[name] = routing.Group{Primary: routing.Primary{Node: map[bool]string{false: "n1"}[down]}}
			}
			with := func(routes string, hasServer bool) *member {
				table := &proxy.AppTable{
					Node:      routes,
					HasServer: hasServer,
					Groups:    groups,
				}
				for route := range strings.FieldsSeq(routes) {
					model, group, _ := strings.Cut(route, "=")
					table.Settings.Routes = append(table.Settings.Routes, proxy.Route{Model: model, Group: group})
				}
				return &member{table: table}
			}
			f.chooseSettings([]*member{with(before, true), with(s.witness, false)})
			if f.source.Node != s.want {
				t.Errorf("%s: with the groups %q, it uses %q, want %q", name, s.groups, f.source.Node, s.want)
			}
		}
	}
}

func TestCheckSeeds_WarnsOnceOfAnOutdatedBundle(t *testing.T) {
	var log strings.Builder
	seed := &member{address: "a:7001", seed: true}
	f := &follower{cfg: Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}, members: []*member{seed}}
	for i, step := range []struct {
		err      error
		member   string
		warnings int
	}{{nil, "10.0.0.1:7001", 0}, {errRefused, "a:7001", 0}, {errRefused, "b:7001", 1}, {errRefused, "b:7001", 1}} {
		seed.err = step.err
		f.checkSeeds([]string{step.member})
		if strings.Count(log.String(), "could not start again") != step.warnings {
			t.Errorf("step %d: %s", i, log.String())
		}
	}
}

func TestChooseSettings_IgnoresAnOutdatedMember(t *testing.T) {
	with := func(group string, outdated bool) *member {
		table := &proxy.AppTable{Node: group, HasServer: true, Quorum: true, Outdated: outdated}
		table.Settings.Group = group
		return &member{table: table}
	}
	f := &follower{}
	for i, step := range []struct {
		members []*member
		want    string
	}{
		{[]*member{with("old", true)}, "old"}, // it is better than none
		{[]*member{with("old", true), with("new", false)}, "new"},
		{[]*member{with("old", true)}, "new"},
	} {
		f.chooseSettings(step.members)
		if f.source.Node != step.want {
			t.Errorf("step %d uses %q, want %q", i, f.source.Node, step.want)
		}
	}
}
