// SPDX-License-Identifier: Apache-2.0

package weights

import (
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
	// Files is the fingerprint of the weights' files, as METHOD:HASH.
	Files string `json:"files,omitempty"`
	// Reported is a hash of what the server says about the model.
	Reported string `json:"reported,omitempty"`
	// Digest is set for a model in a server's own store, from which requests choose by Name. Equal
	// models can have different digests: Ollama's covers the path of its store.
	Digest string `json:"digest,omitempty"`
}

// Differs reports whether two models have one name, and are known to have different weights.
func (m Model) Differs(other Model) bool {
	if m.Name != other.Name {
		return false
	}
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
func (m Model) Encode() string { return url.QueryEscape(m.Name) + "," + m.Files + "," + m.Reported }

// Decode is the inverse of Encode. A malformed text gives an unknown model.
func Decode(text string) Model {
	fields := strings.Split(text, ",")
	if len(fields) < 3 {
		return Model{}
	}
	name, _ := url.QueryUnescape(fields[0])
	return Model{Name: name, Files: fields[1], Reported: fields[2]}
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
