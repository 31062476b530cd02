// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"testing"

	"github.com/hastate/hastate/internal/gate/protocol"
)

func TestAppPasses_AValidPassAdmitsNoOther(t *testing.T) {
	passes := appPasses{secret: "own"}
	for i, c := range []struct {
		secret  string
		expires int64
	}{{"own", 1}, {"own", 1}, {"other", 1}, {"other", 1}, {"own", 2}, {"own", 1}} {
		got := passes.verify(protocol.AppPass(c.secret, "certificate", c.expires), "certificate", c.expires)
		if got != (c.secret == "own") {
			t.Errorf("pass %d, from the secret %q: valid is %t", i, c.secret, got)
		}
	}
}
