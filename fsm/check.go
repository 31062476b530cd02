// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// CheckCommand refuses a command that a state machine of this version would
// not know completely. Proposers call it before a command gets into the log: one
// that is in the log and is not known stops every node.
func CheckCommand(cmd *pb.Command) error { return state.CheckCommand(cmd) }

// CheckCommand is the package's CheckCommand that also refuses, with hastate.ErrPrecondition, a
// command above the cluster's feature level. A proposer calls it before appending to the log.
func (m *Machine) CheckCommand(cmd *pb.Command) error {
	if err := CheckCommand(cmd); err != nil {
		return err
	}
	level, field := state.RequiredLevel(cmd)
	return feature.Require(m.FeatureLevel(), level, field)
}
