// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/cluster/provision"
	"github.com/hastate/hastate/internal/security/pki"
)

func TestFixture_InitDirectory(t *testing.T) {
	dir := filepath.Join(unpack(t, "v0.3.0", "init"), "prod")
	before := readFile(t, dir, "10.0.0.1", provision.ConfigFile)
	_, err := pki.Init(dir, 2*365*24*time.Hour)
	must(t, err)
	plan, err := provision.NewPlan(provision.Request{Dir: dir, Hosts: []string{"10.0.0.4"}})
	must(t, err)
	must(t, plan.Write())
	if len(plan.Hosts) != 4 || plan.URL() != "https://10.0.0.100:8443" {
		t.Errorf("hosts %v, URL %s", plan.Hosts, plan.URL())
	}
	if after := readFile(t, dir, "10.0.0.1", provision.ConfigFile); after != before {
		t.Errorf("the configuration of an existing host changed to:\n%s", after)
	}
	added := readFile(t, dir, "10.0.0.4", provision.ConfigFile)
	for _, want := range []string{"kind: llamacpp", "/srv/model.gguf", "to: /mnt/backups/prod", "10.0.0.3:7001"} {
		if !strings.Contains(added, want) {
			t.Errorf("the added host lacks %q:\n%s", want, added)
		}
	}
	if got, want := readFile(t, dir, "10.0.0.4", "client-keys"), readFile(t, dir, "10.0.0.1", "client-keys"); got != want {
		t.Errorf("the added host has the keys %q, want %q", got, want)
	}
}
