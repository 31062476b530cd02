// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"testing"

	"google.golang.org/grpc/mem"
)

func TestBufferPool_FitsMessages(t *testing.T) {
	for size := 300; size < 4<<20; size += size / 2 {
		if got := cap(*mem.DefaultBufferPool().Get(size)); got >= 2*size {
			t.Errorf("a message of %d bytes gets a buffer of %d", size, got)
		}
	}
}
