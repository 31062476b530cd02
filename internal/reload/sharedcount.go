// SPDX-License-Identifier: Apache-2.0

package reload

import (
	"context"
	"errors"
	"os"

	"github.com/cespare/xxhash/v2"
)

// This file lets the processes of one node see each other's counts. After a reload, the
// old process still has requests that count against the limits of their API keys.
//
// A count is the length of a lock on a range of an empty file. So it is current without any
// messages, and the kernel removes it when its process dies. Different releases share the file, so
// its layout must stay the same.

// The file has a region for each name, and in that a part for each process. In region 0, a process
// claims the number of its part.
const (
	partSize     = 1 << 20
	maxProcesses = 64
	regionSize   = maxProcesses * partSize
	regions      = 1 << 36
)

// SharedCounts is one process's view. It is safe for concurrent use, and a nil one shares nothing.
type SharedCounts struct {
	file *os.File
	// part is the offset of this process's part in each region.
	part int64
}

// OpenCounts joins the processes that use an existing file. It fails on other systems than Linux.
func OpenCounts(path string) (*SharedCounts, error) {
	file, err := os.OpenFile(path, os.O_RDWR, 0) //nolint:gosec // the node's own file
	if err != nil {
		return nil, err
	}
	for part := int64(0); part < regionSize; part += partSize {
		if err = lock(file, part, 1); err == nil {
			return &SharedCounts{file: file, part: part}, nil
		}
	}
	return nil, errors.Join(err, file.Close())
}

// Close removes this process's counts.
func (c *SharedCounts) Close() error { return c.file.Close() }

func regionOf(name string) int64 {
	return (1 + int64(xxhash.Sum64String(name)%regions)) * regionSize
}

// Set publishes this process's count. The caller synchronizes the calls for one name. After an error,
// the others see less, and so admit more.
func (c *SharedCounts) Set(name string, count int) {
	if c == nil {
		return
	}
	start := regionOf(name) + c.part
	length := int64(min(count, partSize-1))
	if length > 0 {
		_ = lock(c.file, start, length)
	}
	_ = unlock(c.file, start+length, partSize-length)
}

// Others returns the sum of the other processes' counts.
func (c *SharedCounts) Others(name string) int {
	if c == nil {
		return 0
	}
	start := regionOf(name)
	return int(c.sum(start, start+regionSize))
}

// sum adds the counts in the parts between two offsets. The kernel names one lock at a time, in no
// particular order.
func (c *SharedCounts) sum(from, to int64) int64 {
	if from >= to {
		return 0
	}
	start, length := findLock(c.file, from, to-from)
	if length == 0 {
		return 0
	}
	return c.sum(from, start) + length + c.sum(start+partSize, to)
}

type countsKey struct{}

// WithCounts returns a context that carries c to the requests of a gate.
func WithCounts(ctx context.Context, c *SharedCounts) context.Context {
	return context.WithValue(ctx, countsKey{}, c)
}

// CountsFromContext returns the Counts in ctx, or nil.
func CountsFromContext(ctx context.Context) *SharedCounts {
	c, _ := ctx.Value(countsKey{}).(*SharedCounts)
	return c
}
