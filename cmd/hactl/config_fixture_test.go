// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"testing"
)

// The last release must be able to read what hactl writes, so the fixtures come out unchanged.
func TestFixture_SSHContexts(t *testing.T) {
	paths, err := filepath.Glob("../../internal/testutil/compat/testdata/*/contexts.yaml")
	if err != nil || len(paths) == 0 {
		t.Fatalf("found the fixtures %q: %v", paths, err)
	}
	for _, path := range paths {
		t.Run(filepath.Base(filepath.Dir(path)), func(t *testing.T) { testSSHContexts(t, path) })
	}
}

func testSSHContexts(t *testing.T, path string) {
	t.Helper()
	t.Setenv("HACTL_CONFIG", path)
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := loadConfig()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := cfg.encode(); err != nil || string(got) != string(want) {
		t.Errorf("it is written as:\n%s\n%v", got, err)
	}
	if !cfg.Contexts["private"].SSH || cfg.Contexts["direct"].SSH {
		t.Errorf("only private should go through ssh: %+v", cfg)
	}
}
