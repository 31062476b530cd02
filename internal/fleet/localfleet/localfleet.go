// SPDX-License-Identifier: Apache-2.0

// Package localfleet runs the directory of a fleet whose hosts are all loopback addresses, for
// "hactl up".
package localfleet

import (
	"crypto/tls"
	"fmt"
	"io"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/provision"
)

// Options are what Run needs besides the plan, which must be written.
type Options struct {
	// Hanode is the program.
	Hanode string
	// Listen is the address of the application gate.
	Listen string
	// Context is the name of hactl's context.
	Context string
	// AdminTLS is how an admin connects to the nodes.
	AdminTLS *tls.Config
	// Fresh deletes the data of earlier runs.
	Fresh bool
	Out   io.Writer
}

// Check returns an error unless the whole fleet is on this machine.
func Check(plan *provision.Plan) error {
	for _, h := range plan.Hosts {
		if !input.Loopback(h.Address) {
			return fmt.Errorf("host %s is not a loopback address: "+
				"use addresses such as 127.0.2.1 and 127.0.2.2, or run 'hactl apply' for real hosts",
				h.Address)
		}
	}
	if plan.VIP != "" {
		return fmt.Errorf("a virtual address needs real hosts: remove vip from %s", plan.Path(provision.FleetFile))
	}
	return nil
}
