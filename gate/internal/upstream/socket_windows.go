// SPDX-License-Identifier: Apache-2.0

package upstream

// read cannot peek at the socket, so it counts as waiting for as long as it blocks.
func (w *socket) read(p []byte) (int, error) {
	w.note(&w.waiting, true)
	defer w.note(&w.waiting, false)
	return w.Conn.Read(p)
}

func (w *socket) empty() bool { return true }
