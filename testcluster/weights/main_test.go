// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestMain(m *testing.M) {
	wait.SetParallel(len(ports)) // one for each server
	m.Run()
}
