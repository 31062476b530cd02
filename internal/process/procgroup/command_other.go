// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package procgroup

import "os/exec"

// Lead does nothing outside Linux, where only hactl runs: the context kills just cmd itself.
func Lead(*exec.Cmd) {}

// DieWithThread does nothing outside Linux.
func DieWithThread(*exec.Cmd) {}
