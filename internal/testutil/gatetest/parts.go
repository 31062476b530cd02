// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"testing"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientside"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/serverside"
)

// Parts are the internal parts of a gate. A routing.Cluster that embeds Parts gets them from proxy.New.
type Parts struct {
	Shared     *exchange.Config
	ClientSide *clientside.Gate
	ServerSide *serverside.Gate
}

// Assembled is called by proxy.New.
func (p *Parts) Assembled(shared *exchange.Config, client *clientside.Gate, server *serverside.Gate) {
	p.Shared = shared
	p.ClientSide = client
	p.ServerSide = server
}

// Held is how many requests wait for a primary.
func (p *Parts) Held() int64 {
	return p.ClientSide.Held()
}

// Queued is how many requests wait for a slot in the default group's pool.
func (p *Parts) Queued() int {
	length, _ := p.ClientSide.Queued("default")
	return length
}

// Pool returns the servers over which the default group is balanced.
func (p *Parts) Pool() []balance.Server {
	servers, _ := p.ClientSide.Pool("default")
	return servers
}

// Server returns the local server of the default group.
func (p *Parts) Server() *serverside.Server {
	return p.ServerSide.Server("default")
}

// LocalServer is the local server of the default group in the table of attempts.
var LocalServer = attempts.Server{Group: "default"}

// StartAttempt registers an attempt that makes no progress until the test ends.
func (p *Parts) StartAttempt(t *testing.T, server attempts.Server) {
	t.Helper()
	request := &exchange.Exchange{Config: p.Shared, Owner: unresponsive{}}
	attempt := &exchange.Attempt{Request: request, Server: server, Epoch: 7}
	attempt.Start(t.Context(), attempts.Leased)
	attempt.BeginWait(sockets.Past)
	p.Shared.Attempts.Add(attempt)
	t.Cleanup(func() {
		attempt.End()
		p.Shared.Attempts.Remove(attempt)
	})
}

// unresponsive owns an attempt that cannot be repeated, and does not end when it is canceled.
type unresponsive struct{ exchange.Owner }

func (unresponsive) Handle(attempt *exchange.Attempt, event exchange.Event) attempts.Action {
	action, _ := event.Apply(attempt, event.State(attempt), false)
	return action
}
