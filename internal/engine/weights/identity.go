// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
)

// Only a proven difference between two servers' weights counts. What is unknown differs from nothing.

// MaxModels bounds an Identity, which is part of each greeting between nodes.
const MaxModels = 64

// Model identifies one set of weights. Each field may be empty. Nodes of different releases compare
// these, so a fingerprint that is computed in a new way needs a new method.
type Model struct {
	// Name is what the server was told to load, without its directory. Models with different names
	// differ on purpose.
	Name string `json:"name"`
	// Version is the NAME:VERSION that the server runs. Two versions differ on purpose.
	Version string `json:"version,omitempty"`
	// Variant is the operator's word for a server that differs on purpose from those with another one.
	Variant string `json:"variant,omitempty"`
	// Files is the fingerprint of the weights' files, as METHOD:HASH.
	Files string `json:"files,omitempty"`
	// Reported is a hash of what the server says about the model.
	Reported string `json:"reported,omitempty"`
	// Parts is the rest of what decides its answers.
	Parts Parts `json:"parts,omitempty"`
	// Digest is set for a model in a server's own store, from which requests choose by Name. Equal
	// models can have different digests: Ollama's covers the path of its store.
	Digest string `json:"digest,omitempty"`
}

// Differs reports whether two models are meant to be one, and are known to give different answers.
func (m Model) Differs(other Model) bool {
	return m.isMeantAs(other) && (m.hasOtherWeights(other) || m.Parts.difference(other.Parts) != "")
}

// Difference says what a model has that Differs from another, as in "other weights".
func (m Model) Difference(other Model) string {
	if m.hasOtherWeights(other) {
		return "other weights"
	}
	return fmt.Sprintf("another %q", m.Parts.difference(other.Parts))
}

// isMeantAs reports whether nothing that the operator has written tells two models apart.
func (m Model) isMeantAs(other Model) bool {
	otherVersion := m.Version != "" && other.Version != "" && m.Version != other.Version
	return m.Name == other.Name && m.Variant == other.Variant && !otherVersion
}

func (m Model) hasOtherWeights(other Model) bool {
	// The files decide if both are known, because two releases of a server may report them differently.
	if m.Files != "" && method(m.Files) == method(other.Files) {
		return m.Files != other.Files
	}
	return m.Reported != "" && other.Reported != "" && m.Reported != other.Reported
}

func method(fingerprint string) string {
	name, _, _ := strings.Cut(fingerprint, ":")
	return name
}

// Encode returns what Differs needs as one line of ASCII.
func (m Model) Encode() string {
	name := url.QueryEscape(m.Name)
	version := url.QueryEscape(m.Version)
	variant := url.QueryEscape(m.Variant)
	return strings.Join([]string{name, m.Files, m.Reported, version, variant, string(m.Parts)}, ",")
}

// Decode is the inverse of Encode. Fields that are missing or malformed are unknown.
func Decode(text string) (m Model) {
	var fields [6]string
	copy(fields[:], strings.Split(text, ","))
	m.Name, _ = url.QueryUnescape(fields[0])
	m.Files = fields[1]
	m.Reported = fields[2]
	m.Version, _ = url.QueryUnescape(fields[3])
	m.Variant, _ = url.QueryUnescape(fields[4])
	m.Parts = Parts(fields[5])
	return m
}

// Identity is what one server has: the model that it has loaded, or those in its store.
type Identity []Model

// For returns the weights that serve a request for a model's name.
func (id Identity) For(name string) Model {
	name = strings.TrimSuffix(name, ":latest")
	for _, model := range id {
		if model.Digest == "" || strings.EqualFold(model.Name, name) {
			return model
		}
	}
	return Model{}
}

// Differences returns the names of the models that differ from those of another server.
func (id Identity) Differences(other Identity) (names []string) {
	for _, model := range id {
		if slices.ContainsFunc(other, model.Differs) {
			names = append(names, model.Name)
		}
	}
	return names
}
