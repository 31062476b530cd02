// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestOlderRelease_OnAHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		old := s.machines["10.0.0.2"]

		// A host without a node only needs the package.
		old.facts = "version hanode v0.7.0\n"
		expectText(t, s.apply(t.Context(), file), "hastate v0.7.0 on 10.0.0.2 is older than 0.8.0")
		options := s.options(file)
		options.Packages = []*Package{newPackage("hastate_0.8.0_linux_amd64.deb", nil)}
		_, err := Inspect(t.Context(), options)
		must(t, err)

		old.facts = "version hanode v0.8.0-devel\n"
		must(t, s.apply(t.Context(), file))

		old.facts = "version hanode v0.7.0-devel-d5ded299\n"
		forced := s.options(file)
		forced.Packages = options.Packages
		forced.Force = true
		r, applyErr := Inspect(t.Context(), forced)
		r.Close(t.Context())
		dir, err := provision.OpenDirectory(s.dir)
		must(t, err)
		_, fetchErr := Fetch(t.Context(), forced, dir, ToApply)
		for _, err := range []error{fetchErr, applyErr, Restart(t.Context(), forced, "chat", nil)} {
			expectText(t, err, "on 10.0.0.2 is older than 0.8.0", "to 0.8.0 first")
		}
	})
}

func TestOlderRelease_InTheCluster(t *testing.T) {
	for _, test := range []struct {
		level     uint32
		reachable bool
		refused   bool
	}{
		{level: 4, reachable: true, refused: true},
		{level: 4, reachable: false, refused: false},
		{level: 5, reachable: true, refused: false},
	} {
		r := &Run{status: &pb.StatusResponse{
			Members:       []*pb.Member{{NodeId: "a", Reachable: test.reachable}},
			FeatureLevels: &pb.FeatureLevels{Cluster: 4, Members: map[string]uint32{"a": test.level}},
		}}
		if err := r.refuseOlderRelease(); errors.Is(err, feature.ErrOlderPeer) != test.refused {
			t.Errorf("%+v: %v", test, err)
		}
	}
}

func TestOlderRelease_InAPackage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		for _, name := range []string{"hastate_0.7.0_linux_amd64.deb", "hastate-0.5.0-1.x86_64.rpm"} {
			options := s.options(chatFile("v1", ""))
			options.Packages = []*Package{newPackage(name, nil)}
			options.Force = true
			_, err := Inspect(t.Context(), options)
			expectText(t, err, name+" is older than 0.8.0")
		}
	})
}

func TestOlderRelease_BelowTheFeatureLevel(t *testing.T) {
	for _, test := range []struct {
		name    string
		level   uint32
		refused bool
	}{
		{"hastate_0.8.0_linux_amd64.deb", feature.Baseline, false},
		{"hastate_0.8.0_linux_amd64.deb", feature.Baseline + 1, true},
		{"hastate_0.8.0~devel_linux_amd64.deb", feature.Baseline + 1, true},
		{"hastate-0.9.0-1.x86_64.rpm", feature.Baseline + 1, false},
	} {
		r := &Run{status: &pb.StatusResponse{FeatureLevels: &pb.FeatureLevels{Cluster: test.level}}}
		r.Packages = []*Package{newPackage(test.name, nil)}
		if err := r.refuseOlderPackage(); (err != nil) != test.refused {
			t.Errorf("%+v: %v", test, err)
		}
	}
}

func TestDowngrade_IsNamedAndChecked(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "") + "app_gates: [10.0.0.4]\n"
		must(t, s.apply(t.Context(), file))
		for _, m := range s.machines {
			m.facts = "version hanode v0.10.0\npackaged yes\n"
		}
		// The hanode in a package counts, and not the package's name.
		plan := func(version string) ([]Step, error) {
			options := s.options(file)
			options.Packages = []*Package{newPackage("hastate_0.1.0.rpm", []byte(version))}
			r, err := Inspect(t.Context(), options)
			r.Close(t.Context())
			return r.Steps, err
		}

		steps, err := plan("v0.9.0")
		must(t, err)
		expectText(t, steps, "10.0.0.1 downgrade from v0.10.0 to v0.9.0", "10.0.0.4 downgrade from", "reload its gate")
		_, err = plan("v0.7.0")
		expectText(t, err, "older than 0.8.0")

		must(t, s.drain(file, "10.0.0.2"))
		_, err = plan("v0.9.0")
		expectText(t, err, "this is a downgrade, and 10.0.0.2 is drained")
		steps, err = plan("v0.11.0")
		must(t, err)
		expectText(t, steps, "10.0.0.4 install hastate_0.1.0.rpm over v0.10.0")
	})
}
