// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/status/revision"
)

// eachSpares runs a test on the fleet with spares of each release that has one.
func eachSpares(t *testing.T, test func(t *testing.T, release string)) {
	t.Helper()
	for _, release := range releasesSince("v0.5.0") {
		t.Run(release, func(t *testing.T) { test(t, release) })
	}
}

// unpackSpares returns the directory of a fleet with spares and references. It has a new CA, and
// the variables that its fleet.yaml names have the values that the release saw.
func unpackSpares(t *testing.T, release string) string {
	t.Helper()
	t.Setenv("CI_KEY", "ci-key-0123456789abcdef")
	t.Setenv("HUB_TOKEN", "token-from-a-variable")
	dir := filepath.Join(unpack(t, release, "spares"), "prod")
	_, err := pki.Init(dir, 2*365*24*time.Hour)
	must(t, err)
	return dir
}

// rewrite does what 'hactl init' does to a directory.
func rewrite(t *testing.T, dir string) *provision.Plan {
	t.Helper()
	plan, err := provision.NewPlan(provision.Request{Dir: dir})
	must(t, err)
	must(t, plan.Write())
	return plan
}

func requireText(t *testing.T, dir, path string, texts ...string) {
	t.Helper()
	content := readFile(t, dir, path)
	for _, text := range texts {
		if !strings.Contains(content, text) {
			t.Errorf("%s lacks %q:\n%s", path, text, content)
		}
	}
}

func TestFixture_Spares(t *testing.T) { eachSpares(t, testSpares) }

func testSpares(t *testing.T, release string) {
	t.Helper()
	dir := unpackSpares(t, release)
	before := essentials(t, dir)
	plan := rewrite(t, dir)
	if warnings := strings.Join(plan.Warnings, "\n"); strings.Contains(warnings, "by hand") {
		t.Errorf("the release's files count as edited: %s", warnings)
	}
	after := essentials(t, dir)
	for path, released := range before {
		if after[path] != released {
			t.Errorf("%s:\n got %s\nwant %s", path, after[path], released)
		}
	}
	for _, spare := range []string{"10.0.0.3/chat-spare0", "10.0.0.3/code-spare0"} {
		requireText(t, dir, spare+"/hanode.yaml", `spare_gpus: ["0"]`)
		requireText(t, dir, spare+"/node.env", "CUDA_VISIBLE_DEVICES=0\n")
	}
	requireText(t, dir, "10.0.0.3/chat-spare0/hanode.yaml", "stall: {decode: 1m0s, prefill: 10m0s, idle: 30s}")
}

func TestFixture_References(t *testing.T) { eachSpares(t, testReferences) }

func testReferences(t *testing.T, release string) {
	t.Helper()
	const serverEnv, keyFile = "10.0.0.1/chat-1/node.env", "10.0.0.1/client-keys"
	dir := unpackSpares(t, release)
	rewrite(t, dir)
	requireText(t, dir, serverEnv, "HF_TOKEN=token-from-a-variable\n", "LICENSE=license-from-a-file\n")

	// New values must reach the hosts: a copy of the release's files would pass the check above.
	t.Setenv("CI_KEY", "new-ci-key-0123456789")
	t.Setenv("HUB_TOKEN", "new-token")
	must(t, os.WriteFile(filepath.Join(dir, "secrets", "batch"), []byte("new-batch-key-0123456789\n"), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, "secrets", "license"), []byte("new-license\n"), 0o600))
	rewrite(t, dir)
	requireText(t, dir, serverEnv, "HF_TOKEN=new-token\n", "LICENSE=new-license\n")
	requireText(t, dir, keyFile,
		"app: APP_KEY_WRITTEN_OUT\n",
		"batch: new-batch-key-0123456789 rate=1000/day\n",
		"ci: new-ci-key-0123456789 groups=chat rate=100/min concurrent=4\n")
}

// If the directory did not descend from a host's revision.json, 'hactl apply' would refuse it.
func TestFixture_RevisionFile(t *testing.T) { eachSpares(t, testRevisionFile) }

func testRevisionFile(t *testing.T, release string) {
	t.Helper()
	dir := unpackSpares(t, release)
	released := revision.Parse([]byte(readFile(t, dir, "10.0.0.3", revision.File)))
	want := map[string]struct{ id, own string }{
		"v0.5.0": {"2-577316742f0b", "57e90933591e"},
		"v0.6.0": {"2-b17ca2220079", "1fc631bbfcbd"},
		"v0.7.0": {"2-b7b6d47f6ba4", "aef952791e8b"},
		"v0.8.0": {"2-9443a0ae1492", "358707986fed"},
	}[release]
	if released.ID() != want.id || released.Own() != want.own {
		t.Fatalf("the revision is %s: %+v", released.ID(), released)
	}
	plan := rewrite(t, dir)
	if !plan.Knows(released) {
		t.Error("the directory does not descend from the release's revision")
	}
	next, err := plan.Revision()
	must(t, err)
	if next.Number != 3 { // the new certificates are a change
		t.Errorf("the next revision is %d, want 3", next.Number)
	}
	if removed := plan.AllSteps().DeadGroups; !slices.Equal(removed, []string{"embed"}) {
		t.Errorf("the models that are still to be removed are %q", removed)
	}
}
