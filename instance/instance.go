// SPDX-License-Identifier: Apache-2.0

// Package instance has the types with which a program that embeds a node attaches a model server.
// Set a [Config] as node.InstanceConfig.Attach.
//
// This package is a supported API. Each type is an alias, and its fields are described at the type
// that it names.
package instance

import "github.com/hastate/hastate/internal/engine/adapter"

// Config says where a model server is, and how its node checks, promotes and fences it.
type Config = adapter.Config

// The values of Config.Kind. The name of a preset, such as "vllm", is a kind too.
const (
	// KindGRPC is a server that implements InstanceService.
	KindGRPC = adapter.KindGRPC
	// KindHTTP is an unmodified server with a health URL.
	KindHTTP = adapter.KindHTTP
	// KindTCP is an unmodified server of which only the port is known.
	KindTCP = adapter.KindTCP
)

// Fence is how a former primary is kept from serving.
type Fence = adapter.Fence

// The values of Config.Fence.
const (
	// FenceAuto lets the node choose. The empty value means the same.
	FenceAuto = adapter.FenceAuto
	// FenceGate stops the server's requests at the node's gate. The server keeps running.
	FenceGate = adapter.FenceGate
	// FenceKill stops the server's own work, with the demote hook, an abort call or a kill.
	FenceKill = adapter.FenceKill
)

// Standby is what a model server does while another instance is the primary.
type Standby = adapter.Standby

// The values of Config.Standby.
const (
	// StandbyHot keeps the model loaded. The empty value means the same.
	StandbyHot = adapter.StandbyHot
	// StandbySleep has the server free its accelerator memory. The preset must support that.
	StandbySleep = adapter.StandbySleep
)

// Hooks are the commands that promote and demote a server.
type Hooks = adapter.Hooks

// Stall says how long an engine may make no progress.
type Stall = adapter.Stall

// Canary says which test request an idle server gets, and when.
type Canary = adapter.Canary

// Instance is a model server as its node sees it. node.InstanceConfig.Open returns one.
type Instance = adapter.Instance

// Info is the result of Instance.Info.
type Info = adapter.Info

// Status is what Instance.Watch reports.
type Status = adapter.Status

// Promotion is the argument of Instance.Promote.
type Promotion = adapter.Promotion

// Demotion is the argument of Instance.Demote.
type Demotion = adapter.Demotion

// Open returns the Instance for cfg. It is the default of node.InstanceConfig.Open.
func Open(cfg Config) (Instance, error) { return adapter.Open(cfg) }
