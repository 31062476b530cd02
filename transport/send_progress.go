// SPDX-License-Identifier: Apache-2.0

package transport

import "net"

// minProgressBytes is more than a heartbeat takes on the wire, and less than one TCP segment.
const minProgressBytes = 1024

// watchProgress returns a function that reports whether the peer's kernel has acknowledged more
// than a heartbeat's worth of bytes since this call. It is always false if conn is not TCP.
func watchProgress(conn net.Conn) func() bool {
	before := bytesAcked(conn)
	return func() bool { return bytesAcked(conn) > before+minProgressBytes }
}
