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

	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/kinds"
)

var (
	// gpuChoice matches how a fleet gives a server its GPUs, by number or UUID.
	gpuChoice = regexp.MustCompile(`(?:CUDA_VISIBLE_DEVICES|"device|nvidia\.com/gpu)=((?:(?:\d+|GPU-[0-9a-f-]+),?)+)`)
	// noGPU matches a value that hides all GPUs.
	noGPU = regexp.MustCompile(`CUDA_VISIBLE_DEVICES=(?:-1)?(?: |$)`)
	// gpuServerName matches the name of a fleet's server that has GPUs.
	gpuServerName = regexp.MustCompile(`-gpu(?:\d+|(?:MIG)?-[0-9a-f]{8}[0-9a-f-]*)$`)
)

// CheckCommand returns the command that tells whether the model server could start, or nil.
// mayLackGPU is set for the default check of a server that the fleet has given no GPUs.
func (o Options) CheckCommand() (command []string, mayLackGPU bool) {
	if check := o.Child.Check; len(check) > 0 {
		// A string is the last word of a shell's command.
		isWord := len(check) == 1 || len(check) == 3 && check[1] == "-c"
		if isWord && slices.Contains([]string{"off", "false", "no", "none"}, strings.ToLower(check[len(check)-1])) {
			return nil, false
		}
		return check, false
	}
	if _, err := exec.LookPath(child.NvidiaSMI); err != nil {
		return nil, false
	}

	settings := strings.Join(o.Child.Command, " ")
	if value, isSet := os.LookupEnv("CUDA_VISIBLE_DEVICES"); isSet {
		settings += " CUDA_VISIBLE_DEVICES=" + value
	}
	var gpus []string
	for _, match := range gpuChoice.FindAllStringSubmatch(settings, -1) {
		gpus = append(gpus, match[1])
	}
	hasGPUs := o.InFleet() && (len(o.Child.SpareGPUs) > 0 || gpuServerName.MatchString(filepath.Base(o.DataDir)))
	if !hasGPUs && len(gpus) == 0 && !o.mayUseGPU(settings) {
		return nil, false
	}

	// A fan's speed is left out, because that sensor fails on GPUs that work.
	command = []string{
		child.NvidiaSMI,
		"--query-gpu=index,name,pstate,temperature.gpu,memory.used",
		"--format=csv,noheader",
	}
	if len(gpus) > 0 { // otherwise the server takes any, selects them in its own way, or has MIG devices
		command = append(command, "-i", strings.Join(slices.Compact(gpus), ","))
	}
	return command, !hasGPUs
}

// mayUseGPU reports whether a server that selects no GPU would use one that its host has. A broken
// driver must not block the restart of any other. settings are its command and its choice of GPUs.
func (o Options) mayUseGPU(settings string) bool {
	if noGPU.MatchString(settings) {
		return false
	}
	if run, _ := container.Parse(o.Child.Command); run != nil { // child.New reports an error
		return run.Values("--gpus") != nil ||
			strings.Contains(strings.Join(run.Values("--device", "--runtime"), " "), "nvidia")
	}
	isInference := func(in Instance) bool { return in.Kind == "" || !kinds.Of(kinds.ParseName(in.Kind)).Generic }
	return o.Child.IsWorker() || slices.ContainsFunc(o.Instances, isInference)
}
