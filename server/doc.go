// SPDX-License-Identifier: Apache-2.0

// Package server lets a Go program take part in failovers: several copies run, each with a node,
// and one at a time is the primary. It implements InstanceService, with all its rules for epochs
// and leases, and imports no Raft or storage code.
//
// A program that its hanode starts calls [Start]. Any other creates a [Server] with [New], and
// connects it to the hanode beside it with [Server.Listen], or to an embedded node with
// [Server.Service]. Then run work under a [Lease]:
//
//   - HTTP requests in [Server.Handler], which runs those of [Config.Turns] exactly once;
//   - other requests between [Server.Begin] and its done function;
//   - a singleton, such as a scheduler, in [Config.WhilePrimary].
//
// Each gets a context that ends with the lease. Its Err method reads the lease's clock, so it is
// right even in a process that has just woken from a pause. Call it, or [Lease.Check], directly
// before each action that others can see. [Lease.Sessions] and the responses of Handler do so
// themselves.
//
// This package is part of the supported API.
package server
