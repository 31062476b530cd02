// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestAllFeatures(t *testing.T) {
	gatetest.RunWithAllFeatures(t,
		TestDrain_MovesStreams,
		TestDrain_MovesQueuedStream,
		TestDrain_AStreamContinuesAtTheFallback,
		TestDrain_WithUnmovableRequest,
	)
}
