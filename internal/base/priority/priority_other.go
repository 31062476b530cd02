// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package priority

// Normal does nothing: only a node raises its priority, and nodes run on Linux.
func Normal(int) error { return nil }
