// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"context"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// refuseOlderRelease returns an error if one of these nodes runs a release that is too old for a
// rolling upgrade. A stopped node passes, because it starts as this release.
func refuseOlderRelease(ctx context.Context, units []Unit) error {
	for _, unit := range units {
		status, err := unit.status(ctx)
		if err != nil {
			continue
		}
		if err := provision.CheckRelease("the running "+unit.service(), status.Version); err != nil {
			return notInstalled(ctx, err)
		}
	}
	return nil
}
