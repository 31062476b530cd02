// SPDX-License-Identifier: Apache-2.0

package fsutil

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

const firstRetry, lastRetry = 50 * time.Millisecond, time.Second

// Retrier turns a failed write into a slow one: the writer blocks, and acknowledges nothing, until
// the disk takes the write. A nil Retrier, or one that is not enabled, tries once.
type Retrier struct {
	Logger *slog.Logger

	ctx     atomic.Pointer[context.Context]
	failure atomic.Pointer[error]
}

// Enable allows retries until ctx ends.
func (r *Retrier) Enable(ctx context.Context) { r.ctx.Store(&ctx) }

// Failure returns the error of a write that is being retried, or nil.
func (r *Retrier) Failure() error {
	if err := r.failure.Load(); err != nil {
		return *err
	}
	return nil
}

type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }

// Final marks the error of a write that is not safe to repeat.
func Final(err error) error { return finalError{err} }

func retryable(err error) bool {
	return err != nil && !errors.As(err, new(finalError)) && (errors.As(err, new(syscall.Errno)) || FromHost(err))
}

// Do repeats write while it fails in a system call. write must write all its data again, not only
// sync: after a failed fsync, Linux marks the pages as clean.
func (r *Retrier) Do(write func() error) error {
	err := write()
	if r == nil || !retryable(err) || r.ctx.Load() == nil {
		return err
	}
	r.Logger.Error("disk write failed; retrying until it succeeds", "error", err)
	defer r.failure.Store(nil)
	for backoff := (retry.Backoff{First: firstRetry, Max: lastRetry}); retryable(err); err = write() {
		failure := err
		r.failure.Store(&failure)
		if backoff.Wait(*r.ctx.Load()) != nil {
			return err
		}
	}
	if err == nil {
		r.Logger.Info("disk writes succeed again")
	}
	return err
}
