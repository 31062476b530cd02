// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"fmt"
	"io"
)

// page is one page with its overflow pages.
type page interface {
	// at returns n bytes at off, or an error if they are not in the page.
	at(off, n int64) ([]byte, error)
	// read fills b with what is at off, which is in the page.
	read(b []byte, off int64) error
	// bytes of the page.
	bytes() int64
}

type bytesPage []byte

func (p bytesPage) bytes() int64 { return int64(len(p)) }

func (p bytesPage) read(b []byte, off int64) error {
	copy(b, p[off:])
	return nil
}

func (p bytesPage) at(off, n int64) ([]byte, error) {
	if off < 0 || n < 0 || off+n > int64(len(p)) {
		return nil, fmt.Errorf("position %d+%d is outside an inline page of %d bytes", off, n, len(p))
	}
	return p[off : off+n], nil
}

type filePage struct {
	r     io.ReaderAt
	id    uint64
	start int64
	size  int64
	head  []byte // the first page of the run; overflow pages are read when asked for
}

func (p *filePage) bytes() int64 { return p.size }

func (p *filePage) read(b []byte, off int64) error {
	if off+int64(len(b)) <= int64(len(p.head)) {
		copy(b, p.head[off:])
		return nil
	}
	if _, err := p.r.ReadAt(b, p.start+off); err != nil {
		return fmt.Errorf("read page %d: %w", p.id, err)
	}
	return nil
}

func (p *filePage) at(off, n int64) ([]byte, error) {
	if off < 0 || n < 0 || off+n > p.size {
		return nil, fmt.Errorf("page %d: position %d+%d is outside its %d bytes", p.id, off, n, p.size)
	}
	if off+n <= int64(len(p.head)) {
		return p.head[off : off+n], nil
	}
	buf := make([]byte, n)
	return buf, p.read(buf, off)
}

// buffer is for one page.
func (f *file) buffer() []byte {
	n := len(f.free) - 1
	if n < 0 {
		return make([]byte, f.meta.pageSize)
	}
	b := f.free[n]
	f.free = f.free[:n]
	return b
}

// open reads a page, unless its first one was read already, and checks its header.
func (f *file) open(id uint64, head []byte) (*filePage, error) {
	if id < 2 || id >= f.meta.pages {
		return nil, fmt.Errorf("page %d is outside of the %d pages", id, f.meta.pages)
	}
	p := &filePage{r: f.r, id: id, start: int64(id) * f.meta.pageSize, head: head}
	if head == nil {
		p.head = f.buffer()
		if _, err := f.r.ReadAt(p.head, p.start); err != nil {
			return nil, fmt.Errorf("read page %d: %w", id, err)
		}
	}
	if got := order.Uint64(p.head); got != id {
		return nil, fmt.Errorf("page %d claims to be page %d", id, got)
	}
	run := uint64(order.Uint32(p.head[12:])) + 1
	if id+run > f.meta.pages {
		return nil, fmt.Errorf("page %d runs over %d pages, beyond the last page %d", id, run, f.meta.pages-1)
	}
	for i := id; i < id+run; i++ {
		bit := uint64(1) << (i % 64)
		if f.seen[i/64]&bit != 0 {
			return nil, fmt.Errorf("page %d is used twice", i)
		}
		f.seen[i/64] |= bit
	}
	p.size = int64(run) * f.meta.pageSize
	return p, nil
}
