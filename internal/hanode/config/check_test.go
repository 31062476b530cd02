// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCheckCommand(t *testing.T) {
	installed := t.TempDir()
	if err := os.WriteFile(filepath.Join(installed, defaultCheck), nil, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		server, variable, command, check, want string
		withoutProgram, withoutFleet           bool
	}{
		"variable":       {server: "chat-gpu0", variable: "0,1", want: "nvidia-smi -i 0,1"},
		"spare":          {server: "chat-spare2", variable: "2", want: "nvidia-smi -i 2"},
		"docker":         {server: "chat-gpu2", command: `docker run --gpus "device=2" x`, want: "nvidia-smi -i 2"},
		"own selection":  {server: "chat-gpu1", command: "serve --main-gpu 1", want: "nvidia-smi"},
		"MIG":            {server: "chat-gpuMIG-0123abcd", variable: "MIG-0123abcd", want: "nvidia-smi"},
		"no gpus":        {server: "chat-1"},
		"name with gpu":  {server: "big-gpu2-1", command: "serve"},
		"not installed":  {server: "chat-gpu0", variable: "0", withoutProgram: true},
		"not in a fleet": {server: "chat-gpu0", variable: "0", withoutFleet: true},
		"own":            {server: "chat-gpu0", check: "rocm-smi -d 0", want: "rocm-smi -d 0"},
		"off":            {server: "chat-gpu0", variable: "0", check: "/bin/sh -c off"},
	} {
		t.Setenv("PATH", installed)
		if c.withoutProgram {
			t.Setenv("PATH", t.TempDir())
		}
		t.Setenv("CUDA_VISIBLE_DEVICES", c.variable)
		o := Options{DataDir: "/var/lib/hanode-servers/" + c.server, FleetServer: !c.withoutFleet}
		o.Child = Child{Command: strings.Fields(c.command), Check: strings.Fields(c.check)}
		if strings.Contains(c.server, "spare") {
			o.Child.SpareGPUs = []string{c.variable}
		}
		if got := strings.Join(o.CheckCommand(), " "); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
