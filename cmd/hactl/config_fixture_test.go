// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"testing"
)

// Release 0.6.0 wrote the fixture. Release 0.5.0 can read it, so hactl must also keep writing it
// this way.
func TestFixture_SSHContexts(t *testing.T) {
	const path = "../../internal/testutil/compat/testdata/v0.6.0/contexts.yaml"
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
