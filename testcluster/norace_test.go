// SPDX-License-Identifier: Apache-2.0

//go:build !race

package testcluster

// parallelTests is how many tests run at once. They mostly wait: together they use less than one core.
const parallelTests = "10"
