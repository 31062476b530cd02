// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/instance"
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

// spareHosts returns the key in Spares of each host that has some of a model's spare GPUs.
func (l *layout) spareHosts(m Model, at position) (map[*placedHost]string, error) {
	keys := map[*placedHost]string{}
	for _, text := range slices.Sorted(maps.Keys(m.Spares)) {
		if h := l.host(text); h == nil || h.Witness || keys[h] != "" {
			return nil, at.key(text).errorf("it is not in the hosts at the top of the file, or is listed twice")
		}
		keys[l.host(text)] = text
	}
	return keys, nil
}

// checkSpares refuses a spare whose GPU something else could use at the same time.
func (h *placedHost) checkSpares() error {
	isNumber := func(gpu string) bool { return !strings.Contains(gpu, "-") }
	for _, s := range h.servers {
		if s.spareAt == nil {
			continue
		}
		own := s.SpareGPUs()
		for _, other := range h.servers {
			for gpu := range strings.FieldsFuncSeq(other.gpus, func(r rune) bool { return r == ',' }) {
				if other.spareAt == nil && slices.Contains(own, gpu) {
					return s.spareAt.errorf(
						"GPU %s of %s runs model %s: choose a free one, or give that model other hosts or gpus",
						gpu, h.Address, other.Group,
					)
				}
				if isNumber(gpu) != isNumber(own[0]) {
					return s.spareAt.errorf(
						"%s and %s could be the same GPU: on a host with spares, use only numbers or only UUIDs",
						own[0], gpu,
					)
				}
			}
		}
	}
	return nil
}

// spareWarnings names the neighbors that could be on a spare's GPUs.
func (s *server) spareWarnings(neighbors []*server) (list []string) {
	for _, other := range neighbors {
		if s.spareAt != nil && other.gpus == "" && !other.Remote {
			list = append(list, fmt.Sprintf(
				"model %s runs beside its spare GPU %s, and may use that GPU too: give that model hosts or gpus",
				other.Group, s.gpus,
			))
		}
	}
	return list
}

// SpareGPUs is for the template. It is nil unless the server is a spare.
func (s *server) SpareGPUs() []string {
	if s.spareAt == nil {
		return nil
	}
	return strings.Split(s.gpus, ",")
}

// Standby is for the template: a spare sleeps if its command and variables allow that.
func (s *server) Standby() instance.Standby {
	words := strings.Fields(s.line())
	lacks := func(word string) bool { return !slices.Contains(words, word) && !hasFlag(s.Command, word) }
	if s.spareAt == nil || len(s.kind.SleepNeeds) == 0 || slices.ContainsFunc(s.kind.SleepNeeds, lacks) {
		return ""
	}
	return instance.StandbySleep
}
