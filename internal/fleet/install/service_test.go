// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"strings"
	"testing"
)

func TestRefuseNewLocalBackups(t *testing.T) {
	if err := refuseNewLocalBackups("/unmounted/backups"); err == nil || !strings.Contains(err.Error(), "mkdir -p") {
		t.Errorf("a missing share: %v", err)
	}
	if err := refuseNewLocalBackups("/"); err != nil {
		t.Errorf("a directory that exists: %v", err)
	}
}
