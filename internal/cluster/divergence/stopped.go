// SPDX-License-Identifier: Apache-2.0

package divergence

import (
	"os"
	"path/filepath"
)

// IsMarked reports whether the data directory of a stopped node has a state that has diverged.
func IsMarked(dataDir string) bool {
	_, err := os.Stat(filepath.Join(dataDir, markFile))
	return err == nil
}
