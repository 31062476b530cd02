// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package proc

import "os/exec"

// LeadGroup does nothing outside Linux, where only hactl runs: the context kills just cmd itself.
func LeadGroup(*exec.Cmd) {}

// DieWithThread does nothing outside Linux.
func DieWithThread(*exec.Cmd) {}
