// SPDX-License-Identifier: Apache-2.0

// Package auth reads a caller's identity and role from its TLS certificate.
//
// A certificate carries its role as the URI subject alternative name hastate://role/ROLE. A
// certificate of the role app may also carry hastate://group/NAME, once for each group that it is
// limited to.
package auth

import (
	"fmt"
	"net/url"
	"slices"
)

// Role is a set of rights.
type Role string

// The roles. See Includes for how they nest.
const (
	// NoRole is that of a certificate without a role URI, and of a plaintext connection.
	NoRole Role = ""
	// Node is a cluster member. It forwards the requests of all other roles to the leader.
	Node Role = "node"
	// Admin manages members, snapshots and security.
	Admin Role = "admin"
	// Operator manages groups, models and rollouts.
	Operator Role = "operator"
	// App finds the primary, and reads and writes sessions.
	App Role = "app"
	// Reader reads status and history, but no session values.
	Reader Role = "reader"
	// Gate is an application gate. It reads routes and reports its request counts, and nothing
	// else.
	Gate Role = "gate"
)

// Roles lists the roles that a certificate can have.
func Roles() []Role { return []Role{Node, Admin, Operator, App, Reader, Gate} }

// Includes reports whether r has all rights of other. Node includes Admin, Admin includes all
// other roles, and Operator includes Reader.
func (r Role) Includes(other Role) bool {
	switch r {
	case Node:
		return true
	case Admin:
		return other != Node
	case Operator:
		return other == Operator || other == Reader
	case App, Reader, Gate:
		return other == r
	case NoRole:
	}
	return false
}

// ParseRole returns the role with the given name.
func ParseRole(name string) (Role, error) {
	if !slices.Contains(Roles(), Role(name)) {
		return NoRole, fmt.Errorf("unknown role %q: use node, admin, operator, app, reader or gate", name)
	}
	return Role(name), nil
}

// ClusterDNSName is a DNS name that all node certificates share, so that one gRPC channel can
// verify every node. It identifies no node.
const ClusterDNSName = "hastate-cluster"

const (
	uriScheme = "hastate"
	roleHost  = "role"
	groupHost = "group"
)

// RoleURI returns the subject alternative name that gives a certificate a role.
func RoleURI(role Role) *url.URL { return uri(roleHost, string(role)) }

// GroupURI returns the subject alternative name that limits an App certificate to a group.
func GroupURI(group string) *url.URL { return uri(groupHost, group) }

func uri(host, value string) *url.URL {
	return &url.URL{Scheme: uriScheme, Host: host, Path: "/" + value, RawPath: "/" + url.PathEscape(value)}
}
