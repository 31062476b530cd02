// SPDX-License-Identifier: Apache-2.0

package build

import (
	"runtime/debug"
	"testing"
)

func TestDescribe(t *testing.T) {
	const (
		short = "0123456789ab"
		hash  = short + "cdef0123456789abcdef01234567"
	)
	for _, tc := range []struct {
		name                       string
		module, revision, modified string // from the go command
		release, checkout          string // from the linker
		wantVersion, wantCommit    string
	}{
		{name: "no information", module: "(devel)", wantVersion: "devel"},
		{
			name:        "go build",
			module:      "v0.0.0-20260102030405-" + short,
			revision:    hash,
			modified:    "false",
			wantVersion: "devel-" + short,
			wantCommit:  hash,
		},
		{
			name:        "go build with changes",
			module:      "v0.1.1-0.20260102030405-" + short + "+dirty",
			revision:    hash,
			modified:    "true",
			wantVersion: "devel-" + short + "+dirty",
			wantCommit:  hash,
		},
		{
			name:        "go install of a commit",
			module:      "v0.1.1-0.20260102030405-" + short,
			wantVersion: "devel-" + short,
			wantCommit:  short,
		},
		{
			name:        "make build in a worktree",
			module:      "(devel)",
			checkout:    hash,
			wantVersion: "devel-" + short,
			wantCommit:  hash,
		},
		{
			name:        "make build with changes",
			module:      "(devel)",
			checkout:    hash + "+dirty",
			wantVersion: "devel-" + short + "+dirty",
			wantCommit:  hash,
		},
		{name: "tag", module: "v0.2.0", revision: hash, checkout: hash, wantVersion: "v0.2.0", wantCommit: hash},
		{
			name:        "release",
			module:      "(devel)",
			release:     "v0.2.0",
			checkout:    hash,
			wantVersion: "v0.2.0",
			wantCommit:  hash,
		},
	} {
		info := &debug.BuildInfo{Main: debug.Module{Version: tc.module}}
		if tc.revision != "" {
			info.Settings = []debug.BuildSetting{
				{Key: "vcs.revision", Value: tc.revision},
				{Key: "vcs.modified", Value: tc.modified},
			}
		}
		version, commit := describe(info, tc.release, tc.checkout)
		if version != tc.wantVersion || commit != tc.wantCommit {
			t.Errorf("%s: version %q and commit %q, want %q and %q",
				tc.name, version, commit, tc.wantVersion, tc.wantCommit)
		}
	}
}
