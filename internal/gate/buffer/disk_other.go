// SPDX-License-Identifier: Apache-2.0

//go:build !linux && !darwin

package buffer

import (
	"errors"
	"os"
)

// createUnnamed fails, so that bodies stay in memory on this system.
func createUnnamed(string) (*os.File, error) { return nil, errors.ErrUnsupported }

func diskUsage(*os.File) (DiskUsage, error) { return DiskUsage{}, errors.ErrUnsupported }
