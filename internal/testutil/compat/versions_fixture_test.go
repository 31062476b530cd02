// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/status/revision"
)

func TestFixture_StoredVersions(t *testing.T) {
	t.Parallel()
	t.Run("before v0.6.0", func(t *testing.T) { testStoredVersions(t, unpack(t, "versions", "fleet")) })
	for _, release := range releasesSince("v0.6.0") {
		t.Run(release, func(t *testing.T) { testStoredVersions(t, unpack(t, release, "versions")) })
	}
}

func testStoredVersions(t *testing.T, fixture string) {
	t.Helper()
	text := readFile(t, fixture, "stored-revision.json")
	stored := revision.Parse([]byte(text))
	if stored.Versions["chat"] != "smol:v2" || string(stored.Encode()) != text {
		t.Errorf("%s is read as %+v", text, stored)
	}
}

func TestFixture_DirectoryRemembersRemovedKey(t *testing.T) {
	t.Parallel()
	t.Run("before v0.6.0", func(t *testing.T) { testRemembersKey(t, unpack(t, "versions", "fleet"), "10.0.0.1") })
	for _, release := range releasesSince("v0.6.0") {
		t.Run(release, func(t *testing.T) { testRemembersKey(t, unpack(t, release, "versions"), "127.0.0.1") })
	}
}

func testRemembersKey(t *testing.T, fixture, host string) {
	t.Helper()
	dir := filepath.Join(fixture, "prod")
	keyFile := filepath.Join(host, "client-keys")
	_, err := pki.Init(dir, 2*365*24*time.Hour)
	must(t, err)
	kept := strings.TrimSpace(readFile(t, dir, "client-key"))
	removed := strings.TrimSpace(readFile(t, dir, "client-key-old"))
	rewrite(t, dir)

	file := strings.Replace(readFile(t, dir, provision.FleetFile), "keys: {", "keys: {old: [client-key-old], ", 1)
	must(t, os.WriteFile(filepath.Join(dir, provision.FleetFile), []byte(file), 0o600))
	rewrite(t, dir)
	requireText(t, dir, keyFile, "default: "+kept, "old: ")
	if strings.Contains(readFile(t, dir, keyFile), removed) {
		t.Error("the removed key is back")
	}
}
