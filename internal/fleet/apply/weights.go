// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"path"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/weights"
	"github.com/hastate/hastate/internal/fleet/provision"
)

// startingServers returns the servers of a host that this run starts or restarts, with their versions
// filled in.
func (h *host) startingServers() (servers []provision.ServerConfig) {
	interrupted := provision.Compare(h.Host, h.installed, h.wanted).Interrupted
	for _, wanted := range h.wanted.ServerConfigs() {
		installed := h.installed.ServerConfig(wanted.Dir)
		changes := !installed.StartsLike(wanted) || installed.Version != wanted.Version
		if !changes && !slices.Contains(interrupted, wanted.NodeID) {
			continue
		}
		if wanted.FollowsGroup() {
			wanted = h.wanted.Pinned(wanted.Dir, wanted.Version).ServerConfig(wanted.Dir)
		}
		servers = append(servers, wanted)
	}
	return servers
}

// weightPaths returns the paths that some servers read at their start. The value is false for one
// that may be missing on the host and still work.
func (h *host) weightPaths(servers []provision.ServerConfig) map[string]bool {
	paths := map[string]bool{}
	for _, server := range servers {
		if run, _ := container.Parse(server.Command); run != nil {
			continue // its paths are inside the container
		}
		program := slices.IndexFunc(server.Command, func(word string) bool {
			return path.Base(word) != "env" && !strings.Contains(word, "=")
		})
		certain := program >= 0 && weights.ReadDirectly(server.Command[program:]) && h.facts["mounts"] == ""
		for _, file := range weights.Paths(server.Command) {
			paths[file] = paths[file] || certain
		}
	}
	return paths
}

// unreadableWeights describes a path that has failed checkScript.
func (h *host) unreadableWeights(file string) string {
	return h.Address + ": the user hanode cannot read the weights " + file +
		": copy them there or mount their share, and check the permissions"
}

// warnOfDownloads names the models that come from a hub. Such a download begins only after the
// previous server has stopped.
func warnOfDownloads(servers []provision.ServerConfig, found *findings) {
	for _, server := range servers {
		settings := server.Env + strings.Join(server.Command, " ")
		offline := strings.Contains(settings, "HF_HUB_OFFLINE") || strings.Contains(settings, " --offline")
		if name := weights.Download(server.Command); name != "" && !offline {
			found.add(false, "the servers of %s download %s from a hub while they start, unless it is in their cache: "+
				"download it to each host first, and then give its path or set HF_HUB_OFFLINE in env",
				server.Group, name)
		}
	}
}
