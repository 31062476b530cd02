// SPDX-License-Identifier: Apache-2.0

package upstream

// read cannot tell whether it will block, so the socket counts as waiting for the whole call.
func (w *socket) read(p []byte) (int, error) {
	w.note(&w.waiting, true)
	defer w.note(&w.waiting, false)
	return w.Conn.Read(p)
}

func (w *socket) empty() bool { return true }

// readCall needs no state here.
type readCall struct{}
