// SPDX-License-Identifier: Apache-2.0

package gate

// maxConnections is fixed, because Windows has no limit on open sockets.
func maxConnections() int { return 1 << 14 }

// read cannot peek at the socket, so it counts as waiting for as long as it blocks.
func (w *observed) read(p []byte) (int, error) {
	w.note(&w.waiting, true)
	defer w.note(&w.waiting, false)
	return w.Conn.Read(p)
}

func (w *observed) empty() bool { return true }
