// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"maps"
	"slices"
	"testing"
)

// A protected gate, such as a fleet's, has base URLs without the key groups.
func TestGate_GroupsWithBaseURLs(t *testing.T) {
	routes := []Route{{Model: "a"}, {Model: "b", Group: "embed"}}
	own := map[string]GroupPaths{"embed": {Paths: []string{"/predict"}}}
	for name, c := range map[string]struct {
		gate Gate
		want []string
	}{
		"routes":            {Gate{Group: "chat", Routes: routes}, nil},
		"routes, protected": {Gate{Group: "chat", Routes: routes, Protect: new(true)}, []string{"chat", "embed"}},
		"listed":            {Gate{Group: "chat", Routes: routes, Groups: own}, []string{"embed"}},
		"both":              {Gate{Routes: routes, Groups: own, Protect: new(true)}, []string{"embed"}},
	} {
		groups := c.gate.groups()
		if got := slices.Sorted(maps.Keys(groups)); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if !slices.Equal(groups["embed"].Paths, c.gate.Groups["embed"].Paths) {
			t.Errorf("%s: the paths are %q", name, groups["embed"].Paths)
		}
	}
}
