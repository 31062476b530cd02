// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestCheckCommand(t *testing.T) {
	installed := t.TempDir()
	if err := os.WriteFile(filepath.Join(installed, "nvidia-smi"), nil, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		server, variable, command, check, kind, want string
		withoutProgram, withoutFleet, mayLackGPU     bool
	}{
		"variable":       {server: "chat-gpu0", variable: "0,1", want: "nvidia-smi -i 0,1"},
		"spare":          {server: "chat-spare2", variable: "2", want: "nvidia-smi -i 2"},
		"docker":         {server: "chat-gpu2", command: `docker run --gpus "device=2" x`, want: "nvidia-smi -i 2"},
		"own selection":  {server: "chat-gpu1", command: "serve --main-gpu 1", want: "nvidia-smi"},
		"MIG":            {server: "chat-gpuMIG-0123abcd", variable: "MIG-0123abcd", want: "nvidia-smi"},
		"no gpus":        {server: "chat-1", kind: "vllm", want: "nvidia-smi", mayLackGPU: true},
		"on the CPU":     {server: "chat-1", kind: "vllm", variable: "-1"},
		"no inference":   {server: "chat-1", kind: "grpc"},
		"own program":    {server: "chat-1", kind: "http", variable: "1", want: "nvidia-smi -i 1", mayLackGPU: true},
		"container":      {server: "chat-1", command: "docker run --gpus all x", want: "nvidia-smi", mayLackGPU: true},
		"CPU container":  {server: "chat-1", kind: "vllm", command: "docker run x"},
		"name with gpu":  {server: "big-gpu2-1", command: "serve", kind: "http"},
		"not installed":  {server: "chat-gpu0", variable: "0", withoutProgram: true},
		"not in a fleet": {server: "chat-gpu0", variable: "0", withoutFleet: true, want: "nvidia-smi -i 0", mayLackGPU: true},
		"own":            {server: "chat-gpu0", check: "rocm-smi -d 0", want: "rocm-smi -d 0"},
		"off":            {server: "chat-gpu0", variable: "0", check: "/bin/sh -c off"},
	} {
		t.Setenv("PATH", installed)
		if c.withoutProgram {
			t.Setenv("PATH", t.TempDir())
		}
		t.Setenv("CUDA_VISIBLE_DEVICES", c.variable)
		if c.variable == "" {
			_ = os.Unsetenv("CUDA_VISIBLE_DEVICES")
		}
		o := Options{DataDir: "/var/lib/hanode-servers/" + c.server, FleetServer: !c.withoutFleet}
		o.Child = Child{Command: strings.Fields(c.command), Check: strings.Fields(c.check)}
		if strings.Contains(c.server, "spare") {
			o.Child.SpareGPUs = []string{c.variable}
		}
		o.Instances = []Instance{{Kind: c.kind}}
		command, mayLackGPU := o.CheckCommand()
		command = slices.DeleteFunc(command, func(word string) bool { return strings.HasPrefix(word, "--") })
		if got := strings.Join(command, " "); got != c.want || mayLackGPU != c.mayLackGPU {
			t.Errorf("%s: got %q and %v, want %q and %v", name, got, mayLackGPU, c.want, c.mayLackGPU)
		}
	}
}
