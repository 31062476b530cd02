// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/apikeys"
)

// ClientKeys returns the keys that FleetFile gives the gates, and those that it gave them before
// this run.
func (p *Plan) ClientKeys() (current, earlier apikeys.ClientKeys) {
	return p.next.clientKeys(), p.before.clientKeys()
}

// clientKeys returns the hash and the name of each key in the hosts' generated key files.
func (s *state) clientKeys() apikeys.ClientKeys {
	set := apikeys.ClientKeys{}
	for _, host := range s.Hosts {
		for name, keys := range keysByClient(host.Files[GateKeysFile]) {
			for _, key := range keys {
				set[apikeys.Hash(key)] = name
			}
		}
	}
	return set
}

// keysByClient returns the keys in a GateKeysFile, in their order.
func keysByClient(text string) map[string][]string {
	keys := map[string][]string{}
	for _, line := range splitLines(text) {
		// A line is a comment, or NAME: KEY and its options.
		if words := strings.Fields(line); len(words) >= 2 && !strings.HasPrefix(line, "#") {
			name := strings.TrimSuffix(words[0], ":")
			keys[name] = append(keys[name], words[1])
		}
	}
	return keys
}

// recordRemovedKeys remembers the keys of the key files that are no longer listed. listed has the
// keys of this run.
func (p *Plan) recordRemovedKeys(listed map[string]string) {
	removed := map[string]bool{}
	for _, hash := range p.before.RemovedKeys {
		removed[hash] = true
	}
	for _, key := range p.before.KeyFiles {
		removed[apikeys.Hash(key)] = true
	}
	for key := range listed {
		delete(removed, apikeys.Hash(key))
	}
	p.next.RemovedKeys = slices.Sorted(maps.Keys(removed))
}

// replaceRemovedKey gives a key file a new key if its old one was removed. Otherwise whoever had
// that key would get access again when the file's name is used for someone else.
func (p *Plan) replaceRemovedKey(name string) {
	if !slices.Contains(p.before.RemovedKeys, apikeys.Hash(p.next.KeyFiles[name])) {
		return
	}
	if p.request.ClusterChecksKeys {
		p.warnf("the key in %s was removed earlier: delete that file to get a new key", p.Path(name))
		return
	}
	_, retired := p.retiredNames(name)
	p.retire(name, "new key")
	p.generateKey(name)
	p.warnf("%s gets a new key, because its old one was removed earlier: to allow that again, list {file: %s}",
		p.Path(name), retired)
}
