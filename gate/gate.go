// SPDX-License-Identifier: Apache-2.0

// Package gate has the types with which a program that embeds a node configures the node's gate.
// Set [Settings] in node.GateConfig.
//
// This package is a supported API. Each type is an alias, and its fields are described at the type
// that it names.
package gate

import "github.com/hastate/hastate/internal/gate/proxy"

// Settings say how a gate routes, limits and protects requests.
type Settings = proxy.Settings

// Route sends the requests for a host, path or model to a group.
type Route = proxy.Route

// GroupPaths are the paths of a group's own server.
type GroupPaths = proxy.GroupPaths

// Balance says how a route uses the servers beside the primary.
type Balance = proxy.Balance

// The values of Settings.Balance and Route.Balance.
const (
	// BalanceSpread spreads requests over all ready servers.
	BalanceSpread = proxy.BalanceSpread
	// BalanceSpill fills the servers in priority order.
	BalanceSpill = proxy.BalanceSpill
)

// Fallback says who serves stateless requests while the primary cannot.
type Fallback = proxy.Fallback

// The values of Fallback.Targets, besides a URL.
const (
	// FallbackStandby is a ready standby with the primary's model.
	FallbackStandby = proxy.FallbackStandby
	// FallbackLocal is this node's own healthy instance, while there is no quorum.
	FallbackLocal = proxy.FallbackLocal
)

// ClientLimits limit the requests of each client.
type ClientLimits = proxy.ClientLimits

// ResponseLimits limit the stored responses.
type ResponseLimits = proxy.ResponseLimits

// Warming limits the requests that warm the caches of standbys.
type Warming = proxy.Warming

// Limits bound the gate's requests, memory and waits.
type Limits = proxy.Limits

// APIKeys are the clients' keys, from a file that the gate reads again when it changes.
type APIKeys = proxy.APIKeys

// OpenAPIKeys reads a key file for Settings.APIKeys.
func OpenAPIKeys(path string) (*APIKeys, error) { return proxy.OpenAPIKeys(path) }
