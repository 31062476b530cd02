// SPDX-License-Identifier: Apache-2.0

package reload

import "context"

// This file tells a gate that a reload will leave the node's model servers running. It
// uses the reload's context, because the calls in between are public API, and only hanode knows.

type serversKeptKey struct{}

// WithServersKept returns the context of a reload that keeps the servers.
func WithServersKept(ctx context.Context) context.Context {
	return context.WithValue(ctx, serversKeptKey{}, true)
}

// ServersKept reports whether ctx comes from WithServersKept. Otherwise the reload may restart a server.
func ServersKept(ctx context.Context) bool { return ctx.Value(serversKeptKey{}) != nil }

type rolesKey struct{}

// WithRoles returns the context of such a reload whose next process can also take up the servers'
// roles.
func WithRoles(ctx context.Context) context.Context { return context.WithValue(ctx, rolesKey{}, true) }

// WithoutRoles undoes WithRoles, for a cluster that would move the roles anyway.
func WithoutRoles(ctx context.Context) context.Context {
	return context.WithValue(ctx, rolesKey{}, nil)
}

// KeepsRoles reports whether ctx comes from WithRoles.
func KeepsRoles(ctx context.Context) bool { return ctx.Value(rolesKey{}) != nil }
