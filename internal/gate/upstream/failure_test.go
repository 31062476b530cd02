// SPDX-License-Identifier: Apache-2.0

package upstream_test

import (
	"fmt"
	"net"
	"testing"

	"github.com/hastate/hastate/internal/gate/upstream"
)

func TestFailed_DialIsNotStarted(t *testing.T) {
	if f := upstream.Failure(fmt.Errorf("x: %w", &net.OpError{Op: "dial"})); f.Started {
		t.Error("a refused connection counts as started")
	}
	if f := upstream.Failure(&net.OpError{Op: "read"}); !f.Started {
		t.Error("a broken connection counts as not started")
	}
}
