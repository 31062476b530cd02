// SPDX-License-Identifier: Apache-2.0

package routing

import "github.com/hastate/hastate/internal/engine/weights"

// Served is the model with which a server answers a request.
type Served struct {
	// Version is its model version, in a form that is the same for equal models.
	Version string
	// Label is its NAME:VERSION, or empty.
	Label   string
	Weights weights.Model
}

// Matches reports whether one server may continue the output of the other. A version is known by its label
// until it is registered with a digest, which may happen during a response.
func (s Served) Matches(other Served) bool {
	isSame := s.Version == other.Version || s.isRegisteredAs(other) || other.isRegisteredAs(s)
	return isSame && !s.Weights.Differs(other.Weights)
}

func (s Served) isRegisteredAs(other Served) bool {
	return !UnknownModel(s.Version) && s.Version == other.Label
}

func (v *View) label(group, node string) string {
	if t := v.table.Load(); t != nil {
		return t.Groups[group].Labels[node]
	}
	if v.Live.Label == nil {
		return ""
	}
	return v.Live.Label(group, node)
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
	return Served{
		Version: weights.Version(v.Model(group, node)),
		Label:   v.label(group, node),
		Weights: weights.Servers[node].For(name),
	}
}
