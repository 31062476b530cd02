// SPDX-License-Identifier: Apache-2.0

// Package repository has the tests of the whole repository: its imports, and its manual against its source.
package repository

import (
	"os"
	"testing"
)

// TestMain makes all paths relative to the repository's root.
func TestMain(m *testing.M) {
	if err := os.Chdir("../../.."); err != nil {
		panic(err)
	}
	m.Run()
}
