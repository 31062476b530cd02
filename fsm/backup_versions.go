// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// inFleet reports whether a fleet.yaml has been applied. That file names the models' versions, so a
// restore keeps them: with the backup's, all servers would restart at once, on weights that may be gone.
func (m *Machine) inFleet() (bool, error) {
	_, found, err := m.Session(auth.FleetGroup, revision.Session)
	return found, err
}

// keepRegistration copies the live record of the version that a group requires, if there is one. A
// server that reports no digest is eligible only through that record.
func (r *rebase) keepRegistration(g *pb.Group) error {
	wanted := state.PairKey(g.GetDesiredModel().GetName(), g.GetDesiredModel().GetVersion())
	return r.each(state.TableModels, wanted, func(key string, rec proto.Message) error {
		if key != wanted {
			return nil // a version whose name is longer
		}
		return r.put(state.TableModels, key, rec)
	})
}
