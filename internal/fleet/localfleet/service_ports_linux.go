// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"fmt"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/container"
)

// checkServicePorts refuses to start a node that would promote the stateful server of another fleet.
// A container may be left from the last run, and its node removes it.
func checkServicePorts(nodes []node) error {
	for _, n := range nodes {
		run, _ := container.Parse(n.Child.Command) // the node reports the error
		for _, instance := range n.Instances {
			if instance.Kind != adapter.KindGRPC || len(n.Child.Command) == 0 || run != nil {
				continue
			}
			listener, err := sockets.Listen(instance.Target)
			if err != nil {
				return fmt.Errorf(
					"the server of %s needs a port that is in use, as by another fleet on this machine: %w",
					n.ID,
					err,
				)
			}
			_ = listener.Close() // nothing was accepted
		}
	}
	return nil
}
