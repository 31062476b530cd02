// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/weights"
	"github.com/hastate/hastate/internal/fleet/provision"
)

const (
	// comparesVersions is the first release whose nodes compare the weights of servers with a version.
	comparesVersions = "0.9.0"
	// sizeTolerance is the share by which equal weights can differ in size, for their metadata.
	sizeTolerance = 0.02
)

// sameModel is what servers have in common if nodes expect them to have equal weights.
type sameModel struct {
	group   string
	version string
	variant string
	name    string
}

// checkVariants refuses an upgrade after which a server would get no requests, because a version
// no longer excuses its other weights. It goes by their size, which finds another quantization.
func (r *Run) checkVariants(ctx context.Context, found *findings) {
	beginsToCompare := func(h *host) bool {
		return h.running() && h.needsPackage() && provision.IsOlderRelease(h.version(), comparesVersions) &&
			!provision.IsOlderRelease(h.pkg.version, comparesVersions)
	}
	if !slices.ContainsFunc(r.hosts, beginsToCompare) {
		return
	}

	type weighed struct {
		address string
		size    float64
	}
	first := map[sameModel]weighed{}
	for _, h := range r.hosts {
		for _, installed := range h.installed.ServerConfigs() {
			s := server{installed, h}
			model, path := s.versionedWeights()
			if path == "" || h.unreachable() {
				continue
			}
			size := h.sizeOfWeights(ctx, path)
			other, known := first[model]
			switch {
			case size == 0:
			case !known:
				first[model] = weighed{h.Address, size}
			case min(size, other.size) < (1-sizeTolerance)*max(size, other.size):
				found.add(
					true,
					"%s and %s have different weights for %s, so after the upgrade only one of them would serve: "+
						"give both the same files and run 'hactl restart %[3]s', or if they differ on purpose, "+
						"add \"per_host: {%[1]s: {instance: {variant: other-%[1]s}}}\" to that model",
					h.Address,
					other.address,
					model.group,
				)
			}
		}
	}
}

// versionedWeights returns the host's path of the weights of a server that keeps its command and a fixed
// version. For any other server, the path is "".
func (s server) versionedWeights() (model sameModel, path string) {
	wanted := s.wanted()
	if s.Version == "" || s.FollowsGroup() || wanted.Version != s.Version || !s.StartsLike(wanted) {
		return sameModel{}, ""
	}
	command := s.Command
	hostPath := func(path string) string { return path }
	if run, _ := container.Parse(command); run != nil {
		command = run.Args
		hostPath = run.HostPath
	}
	paths := weights.ModelPaths(command)
	if len(paths) == 0 {
		return sameModel{}, ""
	}
	return sameModel{s.Group, s.Version, wanted.Variant, weights.Name(paths[0], command)}, hostPath(paths[0])
}

// sizeOfWeights returns their bytes, or 0 if they cannot be found.
func (h *host) sizeOfWeights(ctx context.Context, path string) (total float64) {
	lines, err := h.query(ctx, weightsSizeScript, nil, path)
	if err != nil {
		return 0
	}
	for _, line := range lines {
		if text, isSize := strings.CutPrefix(line, "size "); isSize {
			size, _ := strconv.ParseFloat(text, 64) // stat has written it
			total += size
		}
	}
	return total
}
