// SPDX-License-Identifier: Apache-2.0

package routing

import "github.com/hastate/hastate/internal/engine/weights"

// Served is the model with which a server answers a request.
type Served struct {
	// Version is its model version, in a form that is the same for equal models.
	Version string
	Weights weights.Model
}

// Matches reports whether one server may continue the output of the other.
func (s Served) Matches(other Served) bool {
	return s.Version == other.Version && !s.Weights.Differs(other.Weights)
}

// Weights returns what is known about the weights of a group's servers.
func (v *View) Weights(group string) weights.Group {
	if t := v.table.Load(); t != nil {
		return t.Groups[group].Weights
	}
	if v.Live.Weights == nil {
		return weights.Group{}
	}
	return v.Live.Weights(group)
}

// Served returns the model with which a node's server answers a request for a model's name.
func (v *View) Served(group, node, name string) Served {
	weights := v.Weights(group)
	return Served{Version: weights.Version(v.Model(group, node)), Weights: weights.Servers[node].For(name)}
}
