// SPDX-License-Identifier: Apache-2.0

package gate

import "github.com/hastate/hastate/internal/observe/traffic"

// SetTraffic sets Config.Traffic. Call it before the gate serves.
func (g *Gate) SetTraffic(m *traffic.Meter) { g.cfg.Traffic = m }
