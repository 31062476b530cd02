// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"path/filepath"
	"testing"
)

func TestChangesUnit(t *testing.T) {
	const (
		header   = dropInHeader + "\n"
		mount    = "[Unit]\nAfter=srv.mount\nWants=srv.mount\n"
		service  = "[Service]\n"
		writable = "ReadWritePaths=\"-/srv/cache\"\n"
		daemon   = "[Unit]\nWants=hanode-weights@%i.service\n"
	)
	const server = Unit("chat-1")
	for name, c := range map[string]struct {
		unit          Unit
		before, after string
		restarts      bool
	}{
		"a placeholder replaces the weights' path": {server, header + mount + service, header + service, false},
		"the weights move to a mount":              {server, "", header + mount + service, false},
		"a server gains access":                    {server, header + service, header + service + writable, true},
		"a server loses access":                    {server, header + service + writable, header + service, true},
		"a server gains a weights daemon":          {server, header + service, header + daemon + service, true},
		"the daemon's command changes":             {server, service + "# 1\n", service + "# 2\n", true},
		"a host gains access":                      {HostUnit, "", header + service + writable, true},
		"a host loses access":                      {HostUnit, header + service + writable, header + service, false},
	} {
		path := filepath.Join(c.unit.dropInDir(), "install.conf")
		if got := changesUnit(path, []byte(c.before), []byte(c.after)); got != c.restarts {
			t.Errorf("%s: got %v, want %v", name, got, c.restarts)
		}
	}
}
