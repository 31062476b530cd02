// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"strings"

	"github.com/hastate/hastate/internal/security/clientkeys"
)

// ClientKeys returns the keys that FleetFile gives the gates, and those that it gave them before
// this run.
func (p *Plan) ClientKeys() (current, earlier clientkeys.Set) {
	return p.next.clientKeys(), p.before.clientKeys()
}

// clientKeys returns the hash and the name of each key in the hosts' generated key files.
func (s *state) clientKeys() clientkeys.Set {
	set := clientkeys.Set{}
	for _, host := range s.Hosts {
		for _, line := range splitLines(host.Files[gateKeysFile]) {
			// A line is a comment, or NAME: KEY and its options.
			words := strings.Fields(line)
			if len(words) < 2 || words[0] == "#" {
				continue
			}
			name := strings.TrimSuffix(words[0], ":")
			set[clientkeys.Hash(words[1])] = name
		}
	}
	return set
}
