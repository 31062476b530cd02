// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"errors"
	"fmt"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/clientcerts"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// HasFleetFile reports whether the last run has applied the directory's fleet file. A fleet of one
// host has no record of that.
func (c *Copy) HasFleetFile() bool {
	return len(c.dir.Hosts) == 1 && !c.dir.IsNew() || sameSettings(c.record.File, c.dir.FleetText)
}

// CheckLockout refuses a lockout that would leave a host or an application outside, unless Force is
// set. It follows Inspect.
func (r *Run) CheckLockout(lockout *provision.Lockout) error {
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

	var cutOff []error
	for _, c := range r.status.GetClientCertificates() {
		if r.isApplication(c) && clientcerts.InUse(c) && !lockout.Keeps(c.GetId(), c.GetCaId()) {
			cutOff = append(cutOff, fmt.Errorf("the client at %s would be cut off: it uses the certificate %q (ID %s)",
				c.GetAddress(), c.GetName(), c.GetId()))
		}
	}
	if cutOff == nil {
		return nil
	}
	advice := "to keep such a certificate, put its .pem file into this directory"
	if len(lockout.Trusted) > 0 {
		advice = "give each the current app-gate directory, or a new certificate and ca.pem"
	}
	return Error{Cause: errors.Join(cutOff...), Advice: "nothing was done: " + advice + "; to cut it off, add --force"}
}

// isApplication reports whether a certificate works, and is neither an operator's nor one that a run
// replaces on a server's host.
func (r *Run) isApplication(c *pb.ClientCertificate) bool {
	if role := auth.Role(c.GetRole()); role == auth.Admin || role == auth.Operator || c.GetRejected() {
		return false
	}
	return !r.Plan.IsServerCertificate(c.GetName())
}
