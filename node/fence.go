// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"

	"github.com/hastate/hastate/internal/engine/adapter"
)

// FenceOf returns the fence in effect for an instance of this node: adapter.FenceAuto is resolved.
func (c Config) FenceOf(in InstanceConfig) adapter.Fence {
	if c.Gate.Listen == "" {
		return in.Attach.ResolveFence("")
	}
	if in.GRPCAddress != "" && in.Attach.ResolveFence(in.GRPCAddress) == adapter.FenceKill {
		return adapter.FenceKill
	}
	return in.Attach.ResolveFence(in.Address)
}

// validateFences refuses gate fencing on a node without a gate.
func (c Config) validateFences() []error {
	var errs []error
	for i, in := range c.Instances {
		if in.Attach.Fence == adapter.FenceGate && c.Gate.Listen == "" {
			errs = append(errs, fmt.Errorf("instance %d: fence is gate, but this node has no gate: "+
				"add --gate-listen and send all clients there, or use --instance-fence kill",
				i))
		}
	}
	return errs
}
