// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/adapter"
)

// normalizeSpares checks a model's spare GPUs, and spells them like those in gpus.
func (m *Model) normalizeSpares(at position) error {
	for _, host := range slices.Sorted(maps.Keys(m.Spares)) {
		if len(m.Spares[host]) == 0 {
			return at.key(host).errorf("list this host's spare GPUs, such as [0]")
		}
		if err := m.Spares[host].normalize(at.key(host)); err != nil {
			return err
		}
	}
	return nil
}

// spareHosts returns the hosts that have spare GPUs for a model, each with its key in Spares.
func (l *layout) spareHosts(model Model, at position) (map[*placedHost]string, error) {
	keys := map[*placedHost]string{}
	for _, key := range slices.Sorted(maps.Keys(model.Spares)) {
		host := l.host(key)
		if host == nil || host.Witness || keys[host] != "" {
			return nil, at.key(key).errorf("it is not in the hosts at the top of the file, or is listed twice")
		}
		keys[host] = key
	}
	return keys, nil
}

// regularServers counts a group's servers that are not spares.
func (l *layout) regularServers(group string) (count int) {
	for _, host := range l.hosts {
		for _, s := range host.servers {
			if s.Group == group && !s.isSpare() {
				count++
			}
		}
	}
	return count
}

// checkSpares refuses a spare whose GPU another server could use at the same time.
func (h *placedHost) checkSpares() error {
	for _, spare := range h.servers {
		if !spare.isSpare() {
			continue
		}
		for _, other := range h.servers {
			if err := h.checkSpareAgainst(spare, other); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkSpareAgainst refuses a spare if another server uses one of its GPUs, or if the two mix GPU
// numbers and UUIDs. other may be the spare itself, whose GPUs must not mix them either.
func (h *placedHost) checkSpareAgainst(spare, other *server) error {
	if other.gpus == "" {
		return nil
	}
	spareGPUs := spare.SpareGPUs()
	for gpu := range strings.SplitSeq(other.gpus, ",") {
		// Spares may share a GPU, because a lock on the host lets only one of them run.
		if !other.isSpare() && slices.Contains(spareGPUs, gpu) {
			return spare.spareAt.errorf(
				"GPU %s of %s runs model %s: choose a free one, or give that model other hosts or gpus",
				gpu, h.Address, other.Group)
		}
		if isUUID(gpu) != isUUID(spareGPUs[0]) {
			return spare.spareAt.errorf(
				"%s and %s could be the same GPU: on a host with spares, use only numbers or only UUIDs",
				spareGPUs[0], gpu)
		}
	}
	return nil
}

func isUUID(gpu string) bool { return strings.Contains(gpu, "-") }

// spareWarnings names the neighbors that are not confined to GPUs, and so could use a spare's.
func (s *server) spareWarnings(neighbors []*server) (warnings []string) {
	if !s.isSpare() {
		return nil
	}
	for _, other := range neighbors {
		if other.gpus == "" && !other.Remote {
			warnings = append(warnings, fmt.Sprintf(
				"model %s runs beside its spare GPU %s, and may use that GPU too: give that model hosts or gpus",
				other.Group, s.gpus))
		}
	}
	return warnings
}

// SpareGPUs returns the GPUs of a spare, and nil for any other server.
func (s *server) SpareGPUs() []string {
	if !s.isSpare() {
		return nil
	}
	return strings.Split(s.gpus, ",")
}

// Standby returns the sleep mode if the server is a spare, and has all flags and variables that its
// preset needs for sleeping. Otherwise it returns "".
func (s *server) Standby() adapter.Standby {
	if !s.isSpare() || len(s.kind.SleepNeeds) == 0 {
		return ""
	}
	words := strings.Fields(s.line())
	for _, need := range s.kind.SleepNeeds {
		if !slices.Contains(words, need) && !s.hasAnyFlag(need) {
			return ""
		}
	}
	return adapter.StandbySleep
}
