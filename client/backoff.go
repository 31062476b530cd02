// SPDX-License-Identifier: Apache-2.0

package client

import (
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// newBackoff is the wait between attempts, jittered so that the clients of a lost node do not come
// back all at once.
func newBackoff() retry.Backoff {
	return retry.Backoff{First: 20 * time.Millisecond, Max: time.Second, Jitter: true}
}
