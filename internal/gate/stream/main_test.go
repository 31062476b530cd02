// SPDX-License-Identifier: Apache-2.0

package stream_test

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestMain(m *testing.M) {
	gatetest.Main(m)
}
