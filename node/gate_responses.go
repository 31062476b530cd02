// SPDX-License-Identifier: Apache-2.0

package node

import "github.com/hastate/hastate/internal/gate/proxy"

// openGateClient connects a gate that stores responses to this node's API. An ordinary client gives
// it exactly-once writes across leader changes, and passes the same checks as any other.
func (n *Node) openGateClient(cfg *proxy.Config) (err error) {
	if cfg.StoresResponses() {
		n.gateClient, err = n.dialSelf("gate of " + n.cfg.NodeID)
		cfg.Client = n.gateClient
	}
	return err
}
