// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"
)

// gRPC clears a whole buffer before each use, and its default pool has no size between 32 KiB and
// 1 MiB, where most batches of writes fall. The pool may only be replaced during initialization.
func init() {
	var sizes []int
	for size := 256; size <= 4<<20; size *= 2 {
		sizes = append(sizes, size)
	}
	experimental.SetDefaultBufferPool(mem.NewTieredBufferPool(sizes...))
}
