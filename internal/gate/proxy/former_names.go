// SPDX-License-Identifier: Apache-2.0

package proxy

import "github.com/hastate/hastate/internal/gate/routing"

// Primary is routing.Primary.
type Primary = routing.Primary

// Reloader is Gate.
type Reloader = Gate

// NewReloader returns g.
func NewReloader(g *Gate) *Reloader { return g }
