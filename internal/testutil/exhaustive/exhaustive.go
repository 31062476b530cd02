// SPDX-License-Identifier: Apache-2.0

// Package exhaustive lets a test choose between a small deterministic sample, the default, and a full run that takes minutes.
// `make exhaustive` sets HASTATE_EXHAUSTIVE=1 and runs the tests that call this package.
package exhaustive

import "os"

// Enabled reports whether the full run is requested.
func Enabled() bool { return os.Getenv("HASTATE_EXHAUSTIVE") == "1" }

// Pick returns full if the full run is requested, and sample otherwise.
func Pick[T any](sample, full T) T {
	if Enabled() {
		return full
	}
	return sample
}
