// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"errors"
	"testing"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/fleet/seal"
)

func TestNewestGenuine_NeedsAMajorityOfTheFilesHosts(t *testing.T) {
	// Each letter is a host. It has the fleet's copy (g), has a newer one for two holders (f), is
	// installed without a copy (i), is unreachable (u), or is still to be added (n).
	for _, test := range []struct {
		hosts   string
		holders int
		want    string
	}{
		{"ffggg", 5, "genuine"},
		{"ffuuu", 5, ""},
		{"ffiii", 5, ""},
		{"ffgu", 4, ""},
		{"gggnnnn", 3, "genuine"},
		{"ggunnnn", 3, "genuine"},
		{"ggg", 5, "genuine"},
	} {
		genuine, err := seal.Seal([]byte("genuine"), "", 1, test.holders)
		must(t, err)
		forged, err := seal.Seal([]byte("forged"), "", 9, 2)
		must(t, err)

		var hosts []*host
		var parts [][]seal.Part
		for i, kind := range test.hosts {
			h := &host{hasParts: kind == 'g' || kind == 'f'}
			switch kind {
			case 'g':
				parts = append(parts, genuine[i:i+1])
			case 'f':
				parts = append(parts, forged[i:i+1])
			case 'i':
				h.installed = provision.Files{}
			case 'u':
				h.inspectErr = errors.New("no route")
			}
			hosts = append(hosts, h)
		}
		newest, _ := (&Copy{}).newestGenuine(seal.Collect(parts), hosts)
		if plain, _ := newest.Open(""); string(plain) != test.want {
			t.Errorf("%s: opened %q, want %q", test.hosts, plain, test.want)
		}
	}
}
