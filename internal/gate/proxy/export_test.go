// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"os"
	"time"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// The names in this file are for the tests in package proxy_test.

const (
	OwnAPI          = ownAPI
	MaxRequestID    = maxRequestID
	SuccessorSuffix = protocol.SuccessorSuffix
)

// SetConnections limits the connections of clients.
func (c *Config) SetConnections(limit int) {
	c.connections = limit
}

// SetLastCall sets how long idle connections stay open in a shutdown.
func (c *Config) SetLastCall(d time.Duration) {
	c.lastCall = d
}

// RouteFor returns the route of a request that names a group, or none.
func (s *Settings) RouteFor(group, host, path string) Route {
	route, _ := s.route(group, host, path)
	return route
}

// Stopping reports whether Shutdown has begun.
func (g *Gate) Stopping() bool {
	return g.front.Stopping.Load()
}

// RememberAlias records that the servers of a group do not list a model.
func (g *Gate) RememberAlias(group, model string) {
	g.lookups.set(lookupKey{group, model}, lookupResult{})
}

// Current returns the gate for the current settings.
func (a *AppGate) Current() *Gate {
	return a.current.Load()
}

// Table returns the table that the gate follows.
func (a *AppGate) Table() *AppTable {
	return a.table.Load()
}

// SetFreeDisk makes the spool ask free for the free space of its disk.
func (g *Gate) SetFreeDisk(free func() int64) {
	g.spool.Usage = func(*os.File) (buffer.DiskUsage, error) {
		return buffer.DiskUsage{Free: free()}, nil
	}
}
