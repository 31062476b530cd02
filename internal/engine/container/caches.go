// SPDX-License-Identifier: Apache-2.0

package container

import (
	"cmp"
	"path"
	"regexp"
	"strings"
)

// mountTarget matches the directory inside the container in a --mount that outlives it.
var mountTarget = regexp.MustCompile(`(?:^|,)(?:target|dst|destination)=([^,]+)`)

// CacheWarning is empty unless the server's cache would be removed with each container. The cache
// is in dir, unless a variable names another directory. inherited is its value for "-e NAME".
func (r *Run) CacheWarning(dir, variable, inherited string) string {
	if dir == "" || r.Values("--volumes-from") != nil {
		return ""
	}
	dir = cmp.Or(inherited, dir)
	for _, setting := range r.Values("-e", "--env") {
		if value, ok := strings.CutPrefix(setting, variable+"="); ok {
			dir = value
		}
	}
	for target := range r.mounts() { // an anonymous volume is removed too
		if strings.HasPrefix(path.Clean(dir)+"/", target+"/") {
			return ""
		}
	}
	return "each restart removes the container with its caches, so the server downloads or compiles again: " +
		"mount a volume at " +
		dir
}
