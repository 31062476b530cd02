// SPDX-License-Identifier: Apache-2.0

// Package exhaustive tells a seeded or scale test how much work to do. The environment variable
// HASTATE_TEST_AMOUNT selects one of three amounts:
//
//	(unset)     a small sample, so that `go test ./...` is quick enough for each commit
//	ci          the regular amount, which .ci/run and `make race` use
//	exhaustive  the full run, which takes minutes; `make exhaustive` sets it
//
// Sample chooses between the first and the others, and Pick between the last and the others.
// A test with three amounts combines them: Sample(4, Pick(40, 400)).
package exhaustive

import (
	"fmt"
	"os"
)

// Variable is the name of the environment variable that selects the amount.
const Variable = "HASTATE_TEST_AMOUNT"

// amount panics on an unknown value, because a typo must not turn a full run into a sample.
func amount() string {
	value := os.Getenv(Variable)
	if value != "" && value != "ci" && value != "exhaustive" {
		panic(fmt.Sprintf("%s=%s: use ci or exhaustive, or unset it", Variable, value))
	}
	return value
}

// Sampling reports whether only the small sample is requested.
func Sampling() bool { return amount() == "" }

// Sample returns sample if only the small sample is requested, and regular otherwise.
func Sample[T any](sample, regular T) T {
	if Sampling() {
		return sample
	}
	return regular
}

// Enabled reports whether the full run is requested.
func Enabled() bool { return amount() == "exhaustive" }

// Pick returns full if the full run is requested, and regular otherwise.
// `make exhaustive` runs the tests that call Pick or Enabled.
func Pick[T any](regular, full T) T {
	if Enabled() {
		return full
	}
	return regular
}
