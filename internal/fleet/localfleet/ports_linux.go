// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"cmp"
	"fmt"
	"net"
	"strconv"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
)

// checkPorts refuses a running server that lets clients bypass the gate. A script may hide that from
// init.
func (f *fleet) checkPorts(nodes []node) error {
	for _, n := range nodes {
		for _, instance := range n.Instances {
			group := cmp.Or(instance.Group, "default")
			host, text, _ := net.SplitHostPort(cmp.Or(instance.Address, config.AddressOf(instance.Target)))
			if f.plan.Models[group].AllowExposed || !input.Loopback(host) { // an empty host is not loopback
				continue
			}
			if port, err := strconv.Atoi(text); err == nil && sockets.ListensOnAll(port) {
				return fmt.Errorf("the server of model %s listens on all interfaces at port %d, "+
					"so clients can bypass the gate and its keys: make it listen on 127.0.0.1, or %s",
					group, port, provision.AllowExposedAdvice)
			}
		}
	}
	return nil
}
