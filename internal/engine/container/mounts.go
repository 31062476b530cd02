// SPDX-License-Identifier: Apache-2.0

package container

import (
	"os"
	"path"
	"regexp"
	"strings"
)

// mountSource matches the host's directory or the volume in a --mount.
var mountSource = regexp.MustCompile(`(?:^|,)(?:source|src)=([^,]+)`)

// HostPath returns where the host has a path of the container, or "" unless that is in a bind mount.
func (r *Run) HostPath(inside string) string {
	inside = path.Clean(inside)

	// The innermost mount hides the others.
	innermost := ""
	hostPath := ""
	for target, source := range r.mounts() {
		rest, contains := strings.CutPrefix(inside+"/", target+"/")
		if !contains || len(target) < len(innermost) {
			continue
		}
		innermost = target
		hostPath = ""
		if isPath := path.IsAbs(source) || strings.HasPrefix(source, "."); isPath {
			hostPath = path.Join(source, rest)
		}
	}
	return hostPath
}

// mounts returns the source of each mount by its target. A source is a path, a volume's name, or empty.
func (r *Run) mounts() map[string]string {
	sources := map[string]string{}
	for _, volume := range r.Values("-v", "--volume") {
		if parts := strings.Split(volume, ":"); len(parts) > 1 {
			sources[path.Clean(parts[1])] = parts[0]
		}
	}
	for _, mount := range r.Values("--mount") {
		target := mountTarget.FindStringSubmatch(mount)
		if target == nil || strings.Contains(mount, "type=tmpfs") {
			continue
		}
		source := ""
		if match := mountSource.FindStringSubmatch(mount); match != nil {
			source = match[1]
		}
		sources[path.Clean(target[1])] = source
	}
	return sources
}

// Environ returns the variables that the command sets in the container, as NAME=VALUE. It assumes the
// home directory of root, as in the images of the known servers.
func (r *Run) Environ() []string {
	environ := []string{"HOME=/root"}
	for _, setting := range r.Values("-e", "--env") {
		if strings.Contains(setting, "=") {
			environ = append(environ, setting)
		} else if value, ok := os.LookupEnv(setting); ok {
			environ = append(environ, setting+"="+value)
		}
	}
	return environ
}
