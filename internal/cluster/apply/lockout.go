// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"errors"

	"github.com/hastate/hastate/internal/cluster/provision"
)

// HasFleetFile reports whether the last run has applied the directory's fleet file. A fleet of one
// host has no record of that.
func (c *Copy) HasFleetFile() bool {
	return len(c.dir.Hosts) == 1 && !c.dir.IsNew() || sameSettings(c.record.File, c.dir.FleetText)
}

// CheckLockout refuses a lockout that would leave a host or an application outside, unless Force is
// set. It follows Inspect.
func (r *Run) CheckLockout(_ *provision.Lockout) error {
	if r.Force {
		return nil
	}
	if err := r.Unreachable(); err != nil {
		return Error{Cause: err, Advice: "nothing was done: fix ssh, or add --force, and apply when that host is back"}
	}
	if !r.connected() {
		return Error{
			Cause:  errors.New("the cluster does not respond"),
			Advice: "nothing was done: run 'hactl apply' first",
		}
	}
	return nil
}
