// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package reload

import (
	"errors"
	"os"
)

// Only an application gate runs on these systems, and it is a single process.

func lock(*os.File, int64, int64) error { return errors.ErrUnsupported }

func unlock(*os.File, int64, int64) error { return errors.ErrUnsupported }

func findLock(*os.File, int64, int64) (start, length int64) { return 0, 0 }
