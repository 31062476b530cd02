// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package clock

import "time"

var started = time.Now()

// bootTime reads Go's monotonic clock, which may stop during a suspend. No lease is held outside
// Linux.
func bootTime() Instant { return Instant(time.Since(started)) }
