// SPDX-License-Identifier: Apache-2.0

package node

import (
	"errors"
	"fmt"
	"net"
	"time"
)

// minSnapshotInterval is the shortest one that hashicorp/raft accepts.
const minSnapshotInterval = 5 * time.Millisecond

// Check is Validate and the checks of Open that read files: hooks, API keys and the CAs of model
// servers. It opens no port or connection and does not touch the data directory.
func (c Config) Check() error {
	c = c.withDefaults()
	if err := c.Validate(); err != nil {
		return err
	}
	_, err := c.backupPlan()
	errs := append(c.portClashes(), err, c.checkRestore())
	if c.Snapshot.Interval < minSnapshotInterval {
		errs = append(errs,
			fmt.Errorf("snapshot interval is %v: use at least %v", c.Snapshot.Interval, minSnapshotInterval))
	}
	for i, in := range c.Instances {
		attached, err := in.Open(in.Attach)
		if err == nil {
			err = attached.Close()
		}
		if err == nil && c.Gate.Listen != "" {
			_, err = in.Attach.TLS()
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("instance %d: %w", i, err))
		}
	}
	return errors.Join(errs...)
}

// portClashes finds listeners of this node that could not both be bound.
func (c Config) portClashes() []error {
	listeners := []struct{ name, address string }{
		{"listen", c.Listen},
		{"http listen", c.HTTPListen},
		{"api listen", c.APIListen},
		{"gate listen", c.Gate.Listen},
	}
	var errs []error
	for i, a := range listeners {
		for _, b := range listeners[:i] {
			hostA, portA, _ := net.SplitHostPort(a.address) // an empty address has no port
			hostB, portB, _ := net.SplitHostPort(b.address)
			samePort := portA != "" && portA != "0" && portA == portB
			if samePort && (hostA == hostB || unspecified(hostA) || unspecified(hostB)) {
				errs = append(errs, fmt.Errorf("%s address %q and %s address %q use the same port: change one",
					b.name, b.address, a.name, a.address))
			}
		}
	}
	return errs
}
