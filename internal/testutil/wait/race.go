// SPDX-License-Identifier: Apache-2.0

//go:build race && !process

package wait

import "runtime"

// In fake time, the goroutine that sets a timer which is already due also runs it, with a race
// detector context that the whole bubble shares. If two threads do that at once, the detector
// crashes (https://go.dev/issue/78156). One thread avoids that. The detector still finds races,
// because it looks for missing synchronization and not for simultaneous accesses. The rule is in this
// package because nearly all tests in fake time import it.
func init() { runtime.GOMAXPROCS(1) }
