// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"io"
)

// late reports whether the lease is over under which the instance beside this node was asked.
func (t target) late() bool { return t.beside != nil && t.epoch != 0 && !t.beside.Holds(t.epoch) }

// leased ends an answer of the instance beside this node with its lease: what comes later may be of a primary that was replaced.
type leased struct {
	io.Reader
	x    *exchange
	from target
	// modelled: it shows that the instance works.
	modelled bool
}

func (l *leased) Read(p []byte) (int, error) {
	n, err := l.Reader.Read(p)
	if l.from.late() && !l.x.detached.Load() {
		return 0, errLeaseOver
	}
	if l.modelled {
		l.from.beside.felt(p[:n])
	}
	return n, err
}
