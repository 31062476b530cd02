// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/state/feature"
)

// refuseOlderRelease returns an error if a host or a member of the cluster is too old for a rolling
// upgrade. Force does not override that.
func (r *Run) refuseOlderRelease() error {
	var errs []error
	for _, h := range r.hosts {
		// Without a node, nothing is upgraded: the host only needs another package.
		if h.isInstalled() {
			errs = append(errs, h.checkRelease())
		}
	}
	// A node may still run a binary that has been replaced.
	errs = append(errs, feature.CheckMembers(r.status))
	if err := errors.Join(errs...); err != nil {
		return Error{
			Cause:  err,
			Advice: "nothing was done: for the first upgrade, use that release's hactl and package",
		}
	}
	return nil
}

// refuseOlderPackage returns an error if a host would start with a hanode that is too old.
func (r *Run) refuseOlderPackage() error {
	for _, p := range r.Packages {
		if err := provision.CheckRelease("the package "+p.name, p.version); err != nil {
			return Error{Cause: err, Advice: "nothing was done: a rollback can go back only to that release"}
		}
		level := r.status.GetFeatureLevels().GetCluster()
		if err := provision.CheckRollback("the package "+p.name, p.version, level); err != nil {
			return Error{Cause: err, Advice: "nothing was done: to go back, start a new cluster from an earlier backup"}
		}
	}
	downgrades := slices.ContainsFunc(r.hosts, (*host).isDowngraded)
	for _, h := range r.hosts {
		// The earlier release may not be able to end the drain.
		if downgrades && r.isDrained(h) && !r.Force {
			return Error{
				Cause:  fmt.Errorf("this is a downgrade, and %s is drained", h.Address),
				Advice: "nothing was done: first run 'hactl host resume " + h.Address + "'",
			}
		}
		if err := h.checkRelease(); err != nil && h.pkg == nil {
			return Error{Cause: err, Advice: "nothing was done: that host has no node yet, so add --package or --build"}
		}
	}
	return nil
}

func (h *host) checkRelease() error {
	return provision.CheckRelease("hastate "+h.version()+" on "+h.Address, h.version())
}
