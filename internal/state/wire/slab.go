// SPDX-License-Identifier: Apache-2.0

package wire

// maxSlab bounds how many values a slab allocates at once, and keeps.
const maxSlab = 1024

// slab gives out zero values, of which it allocates twice as many each time.
type slab[T any] struct{ given []T }

func (s *slab[T]) take() *T {
	if len(s.given) == cap(s.given) {
		s.given = make([]T, 0, min(max(1, 2*cap(s.given)), maxSlab))
	}
	s.given = s.given[:len(s.given)+1]
	return &s.given[len(s.given)-1]
}

// reset takes back all that was given.
func (s *slab[T]) reset() {
	clear(s.given)
	s.given = s.given[:0]
}
