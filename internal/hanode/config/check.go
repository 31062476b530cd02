// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// defaultCheck is the program that checks a fleet's servers on GPUs, where it is installed.
const defaultCheck = "nvidia-smi"

var (
	// gpuChoice matches how a fleet gives a server its GPUs, by number or UUID.
	gpuChoice = regexp.MustCompile(`(?:CUDA_VISIBLE_DEVICES|"device|nvidia\.com/gpu)=((?:(?:\d+|GPU-[0-9a-f-]+),?)+)`)
	// gpuServerName matches the name of a fleet's server that has GPUs.
	gpuServerName = regexp.MustCompile(`-gpu(?:\d+|(?:MIG)?-[0-9a-f]{8}[0-9a-f-]*)$`)
)

// CheckCommand returns the command that tells whether the model server could start, or nil.
func (o Options) CheckCommand() []string {
	if check := o.Child.Check; len(check) > 0 {
		// A string is the last word of a shell's command.
		isWord := len(check) == 1 || len(check) == 3 && check[1] == "-c"
		if isWord && slices.Contains([]string{"off", "false", "no", "none"}, strings.ToLower(check[len(check)-1])) {
			return nil
		}
		return check
	}
	if _, err := exec.LookPath(defaultCheck); err != nil || !o.InFleet() {
		return nil
	}

	settings := strings.Join(o.Child.Command, " ") + " CUDA_VISIBLE_DEVICES=" + os.Getenv("CUDA_VISIBLE_DEVICES")
	var gpus []string
	for _, match := range gpuChoice.FindAllStringSubmatch(settings, -1) {
		gpus = append(gpus, match[1])
	}
	switch {
	case len(o.Child.SpareGPUs) == 0 && !gpuServerName.MatchString(filepath.Base(o.DataDir)):
		return nil
	case len(gpus) == 0: // the command selects them in its own way, or they are MIG devices
		return []string{defaultCheck}
	}
	return []string{defaultCheck, "-i", strings.Join(slices.Compact(gpus), ",")}
}
