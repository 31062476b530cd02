// SPDX-License-Identifier: Apache-2.0

package retry

// Wake wakes the loop that waits on c, a channel with room for one token. It never blocks.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
