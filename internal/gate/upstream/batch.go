// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"cmp"
	"crypto/tls"
	"net"
	"sync"
)

const (
	// recordBytes is the most data in one TLS record.
	recordBytes = 16 << 10
	// uploadBytes is how much of a request body is sent with one system call.
	uploadBytes = 4 * recordBytes
	// recordOverhead is room for the headers and tags of that many bytes of records.
	recordOverhead = 1 << 10
)

// uploadBuffer holds a part of a request body, before or after its encryption.
type uploadBuffer [uploadBytes + recordOverhead]byte

var uploadBuffers = sync.Pool{New: func() any { return new(uploadBuffer) }}

// writeBatched writes p with one system call. tls.Conn would make one for each record, and wake the
// receiver as often. Calls must not overlap.
func writeBatched(conn net.Conn, p []byte) (int, error) {
	secure, ok := conn.(*tls.Conn)
	if !ok || len(p) <= recordBytes {
		return conn.Write(p)
	}
	space := uploadBuffers.Get().(*uploadBuffer)
	defer uploadBuffers.Put(space)

	socket := secure.NetConn().(*socket) // see dialSocket
	socket.mu.Lock()
	socket.batch = space[:0]
	socket.mu.Unlock()

	n, err := secure.Write(p)
	sent, flushErr := socket.flush()
	return min(n, sent), cmp.Or(err, flushErr)
}

// Write implements net.Conn.
func (w *socket) Write(p []byte) (int, error) {
	w.mu.Lock()
	if w.batch == nil {
		w.mu.Unlock()
		return w.Conn.Write(p)
	}
	defer w.mu.Unlock()
	w.batch = append(w.batch, p...)
	return len(p), nil
}

// flush sends and ends the batch. An alert that TLS writes meanwhile joins it, so that records stay in
// order, and Close does not wait for a receiver that has no room.
func (w *socket) flush() (sent int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for sent < len(w.batch) && err == nil {
		pending := w.batch[sent:]
		w.mu.Unlock()
		var n int
		n, err = w.Conn.Write(pending)
		sent += n
		w.mu.Lock()
	}
	w.batch = nil
	return sent, err
}
