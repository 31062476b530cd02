// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package localfleet

import (
	"context"
	"errors"
	"io"

	"github.com/hastate/hastate/internal/fleet/provision"
)

var errNeedsLinux = errors.New("nodes run only on Linux")

// Lock needs Linux.
func Lock(string) (io.Closer, error) { return nil, errNeedsLinux }

// IsRunning is false without Linux.
func IsRunning(string) bool { return false }

// Run needs Linux.
func Run(context.Context, *provision.Plan, Options) error { return errNeedsLinux }
