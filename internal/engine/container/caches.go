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
	var targets []string
	for _, volume := range r.Values("-v", "--volume") {
		if parts := strings.Split(volume, ":"); len(parts) > 1 { // an anonymous volume is removed too
			targets = append(targets, parts[1])
		}
	}
	for _, mount := range r.Values("--mount") {
		if m := mountTarget.FindStringSubmatch(mount); m != nil && !strings.Contains(mount, "type=tmpfs") {
			targets = append(targets, m[1])
		}
	}
	for _, target := range targets {
		if strings.HasPrefix(path.Clean(dir)+"/", path.Clean(target)+"/") {
			return ""
		}
	}
	return "each restart removes the container with its caches, so the server downloads or compiles again: " +
		"mount a volume at " +
		dir
}
