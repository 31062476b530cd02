// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"testing"

	"github.com/hastate/hastate/internal/hanode/config"
)

func TestCheckNeededVersions(t *testing.T) {
	for _, test := range []struct {
		group, version, weights string
		refused                 bool
	}{
		{"chat", "m:v2", "/srv/v2", true},
		{"chat", "m:v1", "/srv/v1", false},
		{"chat", "m:v2", "/srv/{version}", false},
		{"code", "m:v2", "/srv/v2", false},
	} {
		o := config.Options{Instances: []config.Instance{{Group: test.group, Version: test.version}}}
		o.Child.Command = []string{"serve", test.weights}
		if err := checkNeededVersions(o, map[string]string{"chat": "m:v1"}); (err != nil) != test.refused {
			t.Errorf("%+v: %v", test, err)
		}
	}
}
