// SPDX-License-Identifier: Apache-2.0

//go:build race

package gatetest

import "runtime"

// In fake time, the goroutine that sets a timer which is already due also runs it, with a race
// detector context that the whole bubble shares. If two threads do that at once, the detector
// crashes (https://go.dev/issue/78156). One thread avoids that. The detector still finds races,
// because it looks for missing synchronization and not for simultaneous accesses.
func init() { runtime.GOMAXPROCS(1) }
