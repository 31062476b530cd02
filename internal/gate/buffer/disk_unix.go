// SPDX-License-Identifier: Apache-2.0

//go:build linux || darwin

package buffer

import "os"

// createAndUnlink creates a file that only its owner can open, and removes its name before
// anything is written to it.
func createAndUnlink(dir string) (*os.File, error) {
	file, err := os.CreateTemp(dir, "hastate-upload-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(file.Name()); err != nil {
		_ = file.Close() // it is empty
		return nil, err
	}
	return file, nil
}
