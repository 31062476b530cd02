// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/pki"
)

func TestFixture_AcrossHosts(t *testing.T) {
	for _, release := range releasesSince("v0.7.0") {
		t.Run(release, func(t *testing.T) { testAcrossHosts(t, release) })
	}
}

func testAcrossHosts(t *testing.T, release string) {
	t.Helper()
	const head, worker, secret = "10.0.0.1/big-gpu0", "10.0.0.2/big-rank1-gpu0", "seal-secret-0123456789abcdef"
	t.Setenv("FLEET_SECRET", secret)
	dir := filepath.Join(unpack(t, release, "across"), "prod")
	_, err := pki.Init(dir, 2*365*24*time.Hour)
	must(t, err)
	before := essentials(t, dir)
	variables := readFile(t, dir, head, "node.env")

	// The changelog's steps for a model that stores sessions, and for ranks.
	file := readFile(t, dir, provision.FleetFile) + "backup_to: none\n"
	file = strings.Replace(file, "    across:", "    trusted_network: true\n    across:", 1)
	must(t, os.WriteFile(filepath.Join(dir, provision.FleetFile), []byte(file), 0o600))

	plan := rewrite(t, dir)
	if warnings := strings.Join(plan.Warnings, "\n"); strings.Contains(warnings, "by hand") {
		t.Errorf("the release's files count as edited: %s", warnings)
	}
	if after := essentials(t, dir); !maps.Equal(after, before) {
		t.Errorf("got %q\nwant %q", after, before)
	}
	requireText(t, dir, head+"/node.env", variables)
	requireText(t, dir, head+"/hanode.yaml", "node_id: 10.0.0.2-big-rank1-gpu0", `"20032"`, "rocm-smi -d 0,1")
	requireText(t, dir, worker+"/hanode.yaml", "node_id: 10.0.0.1-big-gpu0", "--headless", "rocm-smi -d 0,1")

	want := []provision.AppGate{
		{Address: "10.0.1.5", Dir: "/etc/hanode-gate"},
		{Address: "10.0.1.6", Dir: "/srv/shop/app-gate"},
	}
	if got := plan.AppGatePlaces(); !slices.Equal(got, want) {
		t.Errorf("the application gates are %v, want %v", got, want)
	}
	opened, err := provision.OpenDirectory(dir)
	must(t, err)
	if got, err := opened.SealSecret(); got != secret {
		t.Errorf("the seal's secret is %q: %v", got, err)
	}
}
