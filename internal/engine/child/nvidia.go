// SPDX-License-Identifier: Apache-2.0

package child

import (
	"errors"
	"os/exec"
	"regexp"
)

// This file reads what nvidia-smi reports. Its exit code alone is wrong in both directions.

const (
	// NvidiaSMI is the program that checks NVIDIA's GPUs.
	NvidiaSMI = "nvidia-smi"
	// exitCorruptInfoROM is its exit code for a damaged infoROM, with which a GPU still works.
	exitCorruptInfoROM = 14
)

var (
	// gpuFault matches a line about a GPU or a driver that is there, and is broken. The exit code may
	// be 0. Values such as [N/A] and [Not Supported] are normal.
	gpuFault = regexp.MustCompile(`(?im)^.*(?:ERR!|Unknown Error|GPU is lost|requires reset|fallen off the bus|` +
		`Unable to determine the device handle|version mismatch).*$`)
	// otherFailure matches the lines that explain the other exit codes, as on a host without a GPU.
	otherFailure = regexp.MustCompile(`(?im)^.*(?:failed|unable|couldn't|error|no devices).*$`)
)

// gpuFaultError is a failure that a host without a GPU cannot have.
type gpuFaultError struct{ error }

// judgeNvidiaSMI returns why a server could not use the GPUs, or nil. exit is how the program ended.
func judgeNvidiaSMI(output string, exit error) error {
	fault := gpuFault.FindString(output)
	var status *exec.ExitError
	works := exit == nil || errors.As(exit, &status) && status.ExitCode() == exitCorruptInfoROM
	switch {
	case works && fault == "":
		return nil
	case works:
		return gpuFaultError{errors.New("reports a fault: " + quoteEnd(fault))}
	case fault != "":
		return gpuFaultError{failedCheck(exit, fault)}
	}
	if line := otherFailure.FindString(output); line != "" {
		return failedCheck(exit, line)
	}
	return failedCheck(exit, output)
}
