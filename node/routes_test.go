// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/proc"
)

// Neither a node that is down nor a check that runs out of time is evidence of a wrong address.
func TestCheckRoute_Inconclusive(t *testing.T) {
	n := opens(t, single(t.TempDir()))
	closed, err := proc.Addresses(1)
	if err != nil {
		t.Fatal(err)
	}
	r := route{"n2", "default", closed[0]}
	expired, cancel := context.WithDeadline(t.Context(), time.Now())
	defer cancel()
	for _, last := range []routeResult{{works: true}, {failure: "i/o timeout"}} {
		n.routes.update(r, func(result *routeResult) { *result = last })
		if n.checkRoute(expired, r); n.routes.get(r) != (routeResult{failure: last.failure}) {
			t.Errorf("out of time after %+v: %+v", last, n.routes.get(r))
		}
		if n.checkRoute(t.Context(), r); n.routes.get(r) != (routeResult{}) {
			t.Errorf("node down after %+v: %+v", last, n.routes.get(r))
		}
	}
}
