// SPDX-License-Identifier: Apache-2.0

// Package proxy forwards client requests to the model servers of a group, on any node. Each node has
// one gate, and a client may use any of them.
//
// # Routing
//
// The client's gate authenticates a request, applies its route's limits and chooses a server. If
// that is on another node, the request passes through that node's gate.
//
// By default the server is the group's primary. The client's gate adds the epoch that it knows
// (X-HA-Epoch), and the primary's gate forwards the request only while it holds a lease with that
// epoch. When the lease ends, that gate cancels what still runs. In a switchover it first lets
// requests finish or move: see Gate.Drained.
//
// A route may give up "one server at a time" for stateless inference. With Route.Balance, the
// primary and its standbys all serve, without a lease, and while all are full, clients take turns
// in the gate's queue. With a Fallback, another server takes over while the primary cannot serve.
// Route.Standbys sends reads to the standbys.
//
// # Failures
//
// While no server is available, the client's gate holds requests, within Limits. It sends a request
// again if no server can have started it. Otherwise the request must be idempotent, or stateless
// inference that Route.Resume covers, and has one budget for all of its attempts. The next server
// continues a stream where the client's output ends.
//
// Every attempt at a server is in one table. The end of a lease, a drain, a reload and the watcher
// of other gates raise events, and one function decides whether an event keeps, races, moves or
// cuts an attempt.
//
// # Trust
//
// Headers that begin with X-HA- belong to the gates. A client's are dropped, except X-HA-Group,
// which selects a group. Gates authenticate each other with a pass: a random secret that each
// process gives only to the members of its cluster. Anyone who can read the traffic between nodes
// or between gates can pose as a gate, so use TLS for both.
//
// An AppGate runs beside an application and is no member. It gets passes that are derived from
// those secrets and name its certificate. With one it may choose a request's server, but the gate
// there routes the request again and applies every check that it would apply to a client.
//
// # Layout
//
// This package has the settings, the steps that decide about a request, and the assembly. Package
// clientside works for clients, package serverside stands before the local servers, and package
// protocol is what gates say to each other. Start reading at Gate.ServeHTTP, and then Gate.decide.
//
//   - gate.go, config.go, validate.go: the Gate and its settings
//   - instance.go, reload.go: what the node calls
//   - serve.go, request.go, endpoints.go: the path of a request, and calls between gates
//   - decide.go: the order of the steps
//   - parse_head.go, parse_names.go: Parse, which finds what a request says
//   - resolve.go, job_search.go: Resolve, which finds its target
//   - authorize.go, guard*.go: Authorize, and its checks of what comes later in a request
//   - route.go, base_url.go, group_paths.go, model_route.go, key_models.go: the rules of those steps
//   - api_keys.go, admission.go: authentication and limits
//   - upload.go, body.go, spool.go, inspect.go: reading and buffering a request's body
//   - two_way.go, lookahead.go: how long the gate waits for a body's end
//   - model_alias.go, model_list.go, model_lookup.go: aliases and lists of models
//   - rewrite.go: what changes in a request and in its response
//   - reply.go, early_stream.go, error_response.go: writing to the client
//   - stored_responses.go, response_owner.go: the Responses API
//   - ending.go, metrics.go, tokens.go: outcomes, metrics and the access log
//   - app_*.go: the AppGate, and a member's checks of its requests
//
// Package gatetest is the rig for the tests of this package and of both halves. It runs
// whole gates with fake model servers, in fake time or on real sockets.
//
// # Concurrency
//
// A Gate's settings never change. A request's steps and its response run on the goroutine of its
// HTTP handler, so its state needs no lock, except what timers, events and the upload share with
// that goroutine. Gate.Run starts the background tasks, and a loop that has both halves check their
// attempts. The node reports changes of a lease from its own goroutines: see Gate.RoleChanged.
package proxy
