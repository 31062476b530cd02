// SPDX-License-Identifier: Apache-2.0

package feature

import (
	"errors"
	"testing"
)

func TestCheckVersion(t *testing.T) {
	for version, refused := range map[string]bool{
		"v0.1.0":                               true,
		"0.6.2":                                true,
		"v0.6.0-devel-31eb4679":                true,
		"v0.7.0":                               true,
		"v0.8.0":                               false,
		"v0.10.0":                              false,
		"v0.6.1-0.20270101000000-0123456789ab": false,
		"dev":                                  false,
		"":                                     false,
	} {
		if err := CheckVersion("the gate", version); errors.Is(err, ErrOlderPeer) != refused {
			t.Errorf("version %q: %v", version, err)
		}
	}
}
