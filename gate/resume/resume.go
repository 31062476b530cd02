// SPDX-License-Identifier: Apache-2.0

// Package resume names the ways in which a gate lets running requests survive their server.
// A program that embeds a node sets a Mode in gate.Settings.
//
// This package is a supported API.
package resume

import (
	"slices"
)

// Mode is what a gate does for a running request whose server is lost.
type Mode string

const (
	// Off sets no mode. A route then has the gate's mode. For the groups of inference presets and
	// for balanced routes, that is Auto in an embedded gate and Always in hanode. For all others it
	// is Never. To turn resumption off, use Never.
	Off Mode = ""
	// Never lets the request fail.
	Never Mode = "off"
	// Auto sends a stateless request again if nothing was delivered. Otherwise it continues the
	// output on a server that is verified to do so, or replays as Same does. It never delays
	// output.
	Auto Mode = "auto"
	// Always is Auto, and also continues tool calls. It holds back output that could not be
	// continued.
	Always Mode = "always"
	// Same never continues. With temperature 0 or a seed, the next server generates the whole
	// response again, and the part that the client has must match.
	Same Mode = "same"
	// Any is Auto, and also continues plain chat text on servers that cannot be verified.
	Any Mode = "any"
)

// Valid reports whether there is such a mode.
func (m Mode) Valid() bool { return slices.Contains([]Mode{Off, Never, Auto, Always, Same, Any}, m) }
