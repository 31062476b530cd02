// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package localfleet

import (
	"context"
	"errors"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// Run needs Linux.
func Run(context.Context, *provision.Plan, Options) error {
	return errors.New("nodes run only on Linux")
}
