// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package config

import "github.com/hastate/hastate/internal/base/input"

// CheckGenerated checks the keys of a file that "hactl init" has generated, and the forms of their
// values. A node builds only on Linux, so its other checks are left to "hanode install".
func CheckGenerated(text []byte) error { return input.DecodeYAML(text, &Options{}) }
