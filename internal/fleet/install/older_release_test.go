// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/reload/reloader"
	"github.com/hastate/hastate/internal/state/feature"
)

// fakeSystemctl has one running unit, whose process is the test.
const fakeSystemctl = `#!/bin/sh
case $* in
list-units*) echo 'hanode.service loaded active running' ;;
*MainPID*) echo $PPID ;;
esac
`

// imitateNode makes hanode.service a node of that version. No other tool is on the path.
func imitateNode(t *testing.T, version string) {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte(fakeSystemctl), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)

	namespace, _ := os.Readlink("/proc/self/ns/pid")
	control, err := net.Listen("unix", fmt.Sprintf("@hanode/%s/%d", namespace, os.Getpid()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = control.Close() })
	go reload.Serve(control, func(_ reloader.Request, respond func(reloader.Response)) {
		respond(reloader.Response{Version: version})
	})
}

func TestOlderRelease_IsRefused(t *testing.T) {
	imitateNode(t, "v0.7.0-devel-d5ded299")
	force := Force{Files: true, Restart: true}
	for command, err := range map[string]error{
		"install":   new(Plan).Install(t.Context(), force, io.Discard, io.Discard),
		"--upgrade": Upgrade(t.Context(), force, io.Discard),
		"--restart": Restart(t.Context(), "hanode", force, io.Discard),
	} {
		if !errors.Is(err, feature.ErrOlderPeer) || !strings.Contains(err.Error(), "hanode.service") {
			t.Errorf("%s: %v", command, err)
		}
	}
}

func TestOlderRelease_IsNotTheLastOne(t *testing.T) {
	imitateNode(t, "v0.8.0-devel")
	if err := refuseOlderRelease(t.Context(), []Unit{HostUnit}); err != nil {
		t.Error(err)
	}
}
