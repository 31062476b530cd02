// SPDX-License-Identifier: Apache-2.0

package buffer

import (
	"math/bits"
	"sync"
)

const (
	// maxPooledBits gives the size of the largest buffer that is reused: 32 MiB.
	maxPooledBits = 25
	// sizesPerDoubling limits the unused part of a buffer to a fifth.
	sizesPerDoubling = 4
)

// bodyBuffers has a pool for each size. Allocating and clearing a buffer takes longer than sending it.
var bodyBuffers [sizesPerDoubling * maxPooledBits]sync.Pool

// sizeClass returns the smallest size of a pooled buffer that holds so many bytes, and its pool. If
// such a buffer is not reused, it returns bytes and nil.
func (b *Body) sizeClass(bytes int64) (size int64, _ *sync.Pool) {
	if b.Lent || bytes <= SmallBody || bytes > 1<<maxPooledBits {
		return bytes, nil
	}

	// The sizes above a power of two are 5, 6, 7 and 8 quarters of it.
	exponent := int64(bits.Len64(uint64(bytes-1)) - 1)
	step := int64(1) << exponent / sizesPerDoubling
	steps := (bytes + step - 1) / step
	return steps * step, &bodyBuffers[sizesPerDoubling*(exponent-1)+steps-1]
}

// poolFor returns the pool for buffers of exactly that size, or nil.
func (b *Body) poolFor(size int) *sync.Pool {
	if rounded, pool := b.sizeClass(int64(size)); rounded == int64(size) {
		return pool
	}
	return nil
}

func (b *Body) newBuffer(size int) []byte {
	if pool := b.poolFor(size); pool != nil {
		if buffer, ok := pool.Get().(*[]byte); ok {
			return *buffer
		}
	}
	return make([]byte, 0, size)
}

func (b *Body) recycle() {
	if pool := b.poolFor(cap(b.Kept)); pool != nil {
		pool.Put(new(b.Kept[:0]))
	}
}
