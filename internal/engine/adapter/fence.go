// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/hastate/hastate/internal/engine/kinds"
)

// Fence is how a former primary is kept from serving.
type Fence string

// The values of Config.Fence.
const (
	// FenceAuto lets the node choose: see Config.ResolveFence. The empty value means the same.
	// Open, which knows of no gate, treats it as FenceKill.
	FenceAuto Fence = "auto"
	// FenceGate relies on the node's gate, which stops forwarding to the server and cancels the
	// requests in flight. The server keeps running. Clients that bypass the gate are not fenced.
	// Hooks, and the Demote call of KindGRPC, still run and must succeed.
	FenceGate Fence = "gate"
	// FenceKill stops the server's own work: with the demote hook, with the server's abort call,
	// or by killing a Killable server.
	FenceKill Fence = "kill"
)

// IsInferencePreset reports whether a Config.Kind is the preset of a model server.
func IsInferencePreset(kind string) bool { return !kinds.Of(kind).Generic }

// ResolveFence returns the fence in effect. upstream is the address to which the node's gate
// forwards requests, or empty if the node has no gate. FenceAuto becomes FenceGate for an
// inference preset without hooks whose target and upstream are both loopback addresses, and
// FenceKill otherwise. Other values are returned unchanged.
func (c Config) ResolveFence(upstream string) Fence {
	switch {
	case c.Fence != "" && c.Fence != FenceAuto:
		return c.Fence
	case c.Server == nil && IsInferencePreset(c.Kind) && len(c.Hooks.Promote)+len(c.Hooks.Demote) == 0 &&
		isLoopbackEndpoint(c.Target) && isLoopbackEndpoint(upstream):
		return FenceGate
	}
	return FenceKill
}

// isLoopbackEndpoint reports whether a URL or host:port names a loopback host.
func isLoopbackEndpoint(endpoint string) bool {
	if !strings.Contains(endpoint, "://") {
		endpoint = "//" + endpoint
	}
	u, err := url.Parse(endpoint)
	return err == nil && isLoopback(strings.ToLower(u.Hostname()))
}

func (f Fence) validate() error {
	switch f {
	case "", FenceAuto, FenceGate, FenceKill:
		return nil
	}
	return fmt.Errorf("unknown fence %q: use %s, %s or %s", string(f), FenceAuto, FenceGate, FenceKill)
}
