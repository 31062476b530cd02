// SPDX-License-Identifier: Apache-2.0

package serverside

// AwaitCrashChecks waits until the gate has recorded its crashes and told the other gates.
func (g *Gate) AwaitCrashChecks() {
	g.crashChecks.Wait()
}

// EndCrashGrace lets the server's next lost attempt count as the cause of a crash.
func (b *Server) EndCrashGrace() {
	b.crashGraceUntil.Store(0)
}
