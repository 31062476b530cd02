// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package downstream

// Poll cannot tell on this system.
func (a *Conn) Poll() (readable, closed bool) { return false, false }
