// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package clock

import "time"

var started = time.Now()

// Now reads Go's monotonic clock, which may stop during a suspend. No lease is held outside Linux.
func (Boot) Now() Instant { return Instant(time.Since(started)) }
