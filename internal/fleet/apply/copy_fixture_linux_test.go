// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"encoding/json"
	"flag"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/fleet/seal"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

var writeCopyFixture = flag.String("write-copy-fixture", "", "file for the hosts' copy, as this version stores it")

// copyFixture is what a fleet has stored after a lockout. Its certificates are valid in fake time.
type copyFixture struct {
	FleetFile string
	// Parts has the files of two hosts, and Record an operator's provision.SyncFile.
	Parts  []string
	Record string
}

func recordCopyFixture(t *testing.T, path string) {
	t.Helper()
	s := newSite(t)
	fixture := copyFixture{FleetFile: chatFile("v1 --certs {certs}", "") + teamKeys + "backup_to: none\n"}
	ann := s.newOperator("ann")
	ann.mustApply(fixture.FleetFile)
	ann.beginLockout(fixture.FleetFile, false)
	ann.mustApply(fixture.FleetFile)
	for _, address := range []string{"10.0.0.1", "10.0.0.3"} {
		fixture.Parts = slices.AppendSeq(fixture.Parts, maps.Values(s.machines[address].parts))
	}
	fixture.Record = ann.read(provision.SyncFile)
	data, err := json.MarshalIndent(fixture, "", "  ")
	must(t, err)
	must(t, os.WriteFile(path, append(data, '\n'), 0o600))
}

func TestCopy_OfVersion1Opens(t *testing.T) {
	if *writeCopyFixture != "" {
		synctest.Test(t, func(t *testing.T) { recordCopyFixture(t, *writeCopyFixture) })
	}
	data, err := os.ReadFile("testdata/copy-version1.json")
	must(t, err)
	var fixture copyFixture
	must(t, json.Unmarshal(data, &fixture))
	var holders [][]seal.Part
	for _, text := range fixture.Parts {
		var part seal.Part
		must(t, json.Unmarshal([]byte(text), &part))
		holders = append(holders, []seal.Part{part})
	}
	var stored syncRecord
	must(t, json.Unmarshal([]byte(fixture.Record), &stored))

	synctest.Test(t, func(t *testing.T) {
		home := memdir.New(t)
		must(t, os.WriteFile(filepath.Join(home, provision.FleetFile), []byte(fixture.FleetFile), 0o600))
		dir, err := provision.OpenDirectory(home)
		must(t, err)
		newest := seal.Collect(holders)[0]
		c := &Copy{dir: dir, found: newest.ID()}
		must(t, c.take(t.Context(), &Run{Progress: ignore}, newest, ToApply))
		if c.record.ID != stored.ID || c.record.By != "ann" || !maps.Equal(c.record.Digests, stored.Digests) {
			t.Errorf("fetched %+v, want %+v", c.record, stored)
		}

		// The recorded file needs the changelog's step for a model that stores sessions.
		upgraded := strings.TrimSuffix(fixture.FleetFile, "backup_to: none\n") + "backup_to: none\n"
		must(t, os.WriteFile(filepath.Join(home, provision.FleetFile), []byte(upgraded), 0o600))

		// The lockout holds: the hosts are to trust what they did.
		plan, err := provision.NewPlan(provision.Request{Dir: home})
		must(t, err)
		installed, err := os.ReadFile(plan.Path("10.0.0.1", caFile))
		must(t, err)
		if !plan.DerivesTrust() || plan.HostTrust().PEM() != string(installed) {
			t.Errorf("the hosts would trust:\n%s\nwant:\n%s", plan.HostTrust().PEM(), installed)
		}
	})
}
