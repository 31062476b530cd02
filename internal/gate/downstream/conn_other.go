// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package downstream

// limitUnsent is needed only on Linux.
func (a *Conn) limitUnsent() {}

// Poll cannot tell on this system.
func (a *Conn) Poll() (readable, closed bool) { return false, false }
