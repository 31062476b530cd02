// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"slices"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/node"
)

// This file has the defaults that depend on the model server. They are the same for flags, files,
// fleets and the chart.

// setGateDefaults sets them in the gate of cfg, which has its instances.
func (o Options) setGateDefaults(cfg *node.Config) {
	// The gate applies these two by group, because a witness has no server to go by.
	cfg.Gate.InferenceResume = resume.Always
	cfg.Gate.ProtectInference = o.Gate.Protect == nil && !slices.ContainsFunc(o.Instances, hasCustomRoutes)

	cfg.Gate.RewriteHost = slices.ContainsFunc(cfg.Instances, isRemote)
	if o.Gate.RewriteHost != nil {
		cfg.Gate.RewriteHost = *o.Gate.RewriteHost
	}
}

func hasCustomRoutes(in Instance) bool { return kinds.Of(in.Kind).Init.CustomRoutes }

// isRemote reports whether a server may be behind a proxy that knows it only by its own name.
func isRemote(in node.InstanceConfig) bool { return isBeyondLoopback(in.Address) }

// sendsBlindCanaries returns an instance's canary.blind. It is on by default for a server without
// counters if a gate sees its work. Otherwise a canary could time out behind requests that nobody sees.
func (o Options) sendsBlindCanaries(in Instance) bool {
	switch {
	case in.Canary.Blind != nil:
		return *in.Canary.Blind
	case o.Gate.Listen == "":
		return false
	case in.Kind == adapter.KindHTTP || in.Kind == adapter.KindTCP:
		// Only this fence says that the program works on the gate's requests alone.
		return adapter.Fence(in.Fence) == adapter.FenceGate
	}
	return kinds.Of(in.Kind).Init.BlindCanary
}
