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

func (s state) clientKeys() clientkeys.Set {
	set := clientkeys.Set{}
	for _, h := range s.Hosts {
		for _, line := range lines(h.Files[gateKeysFile]) {
			if words := strings.Fields(line); len(words) > 1 && words[0] != "#" {
				set[clientkeys.Hash(words[1])] = strings.TrimSuffix(words[0], ":")
			}
		}
	}
	return set
}
