// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"errors"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// nameLevel replaces the refusal of a leader that is too old to know a command with the feature
// level that the command needs. It cannot be checked beforehand, because this node's state may lag.
func nameLevel(err error, cmd *pb.Command, clusterLevel func() uint32) error {
	if !errors.Is(err, hastate.ErrInvalid) {
		return err
	}
	needed, field := state.RequiredLevel(cmd)
	if needed == feature.Level1 {
		return err
	}
	return cmp.Or(feature.Require(clusterLevel(), needed, field), err)
}
