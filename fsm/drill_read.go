// SPDX-License-Identifier: Apache-2.0

package fsm

import pb "github.com/hastate/hastate/proto/hastate/v1"

// Drill returns the cluster's newest drill, or nil. The caller must not modify it.
// SettingsChanged reports its changes.
func (m *Machine) Drill() *pb.Drill { return m.settings.Load().GetDrill() }
