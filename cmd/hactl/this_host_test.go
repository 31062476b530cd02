// SPDX-License-Identifier: Apache-2.0

package main

import (
	"path/filepath"
	"slices"
	"testing"
)

func TestOfThisHost_UsesTheNodesFiles(t *testing.T) {
	inEmptyDir(t)
	runInit(t, exitOK, firstInit)
	dir := filepath.Join("prod", "a.test")
	got, err := target{}.ofThisHost(dir)
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"a.test:7001", "b.test:7001", "w.test:7001"}; !slices.Equal(got.Endpoints, want) {
		t.Errorf("got the endpoints %q, want %q", got.Endpoints, want)
	}
	if _, err := got.tlsConfig(); err != nil || got.TLSCert != filepath.Join(dir, "a.test.pem") {
		t.Errorf("got %+v: %v", got, err)
	}

	if got, err := (target{}).ofThisHost("no-node"); err != nil || got.usesTLS() || len(got.Endpoints) > 0 {
		t.Errorf("without a node, got %+v: %v", got, err)
	}
}
