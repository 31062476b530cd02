// SPDX-License-Identifier: Apache-2.0

package fsutil

import "os"

// IsFile reports whether path is a regular file, or a symbolic link to one.
func IsFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}
