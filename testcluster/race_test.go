// SPDX-License-Identifier: Apache-2.0

//go:build race

package testcluster

// parallelTests is lower with the race detector, under which clusters need several times the CPU.
const parallelTests = "4"
