// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestConfigCheck_ContainerNeedsGateFence(t *testing.T) {
	dir := t.TempDir()
	if err := os.Symlink("/bin/sh", dir+"/docker"); err != nil {
		t.Fatal(err)
	}
	for flags, want := range map[string]int{
		"--gate-listen=127.0.0.1:8443":                       exitOK,
		"--gate-listen=127.0.0.1:8443 --instance-fence=kill": exitUsage,
		"--instance-address=127.0.0.1:8000":                  exitUsage,
	} {
		args := "config check --node-id=n1 --listen=127.0.0.1:7001 --bootstrap-expect=1 --instance-kind=vllm " +
			"--instance-target=http://127.0.0.1:8000 " +
			flags
		for _, command := range [][]string{{dir + "/docker"}, {"env", "A=b", dir + "/docker"}} {
			all := slices.Concat(strings.Fields(args), []string{"--data-dir", dir, "--"}, command)
			code, _, stderr := hanode(append(all, "run", "image")...)
			if code != want || strings.Contains(stderr, "needs the fence 'gate'") != (want == exitUsage) {
				t.Errorf("%s -- %s: exit %d, %s", flags, command, code, stderr)
			}
		}
	}
}
