// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/reload"
)

// countsFile names the file of reload.SharedCounts.
const countsFile = "request counts"

// ShareCounts returns the context for a node whose API keys' limits also count the requests of its
// other processes. Call it between Configure and Adopt. The counts last as long as the process.
func (r *Reloader) ShareCounts(ctx context.Context) context.Context {
	counts, err := r.openCounts()
	if err != nil {
		r.log.Info("after a reload, an API key's running requests will not count against its limit", "error", err)
	}
	return reload.WithCounts(ctx, counts)
}

// ShareRunID returns the context for a node whose availability report does not take a reload for a crash.
func (r *Reloader) ShareRunID(ctx context.Context) context.Context {
	r.runID = cmp.Or(r.previous.RunID, rand.Uint64()) //nolint:gosec // not a secret
	return reload.WithRunID(ctx, r.runID)
}

func (r *Reloader) openCounts() (*reload.SharedCounts, error) {
	file, err := r.memoryFile(countsFile)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // nothing is written

	// Locks through the inherited descriptor would belong to all processes at once.
	return reload.OpenCounts(fmt.Sprintf("/proc/self/fd/%d", file.Fd()))
}

// memoryFile inherits or creates a file that all of the node's processes share. It is in memory, so
// that a stalled disk delays no request.
func (r *Reloader) memoryFile(name string) (*os.File, error) {
	file := r.Take(name)
	if file == nil {
		fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
		if err != nil {
			return nil, fmt.Errorf("create a file in memory: %w", err)
		}
		file = os.NewFile(uintptr(fd), name)
	}
	if err := r.Keep(name, file); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}
