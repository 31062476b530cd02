// SPDX-License-Identifier: Apache-2.0

// Package gate forwards the requests of clients to the primary of their group, wherever
// that is. Each node has one gate, and a client may use any.
//
// A request takes two steps. The gate that the client has reached finds the primary in the
// replicated state, stamps the epoch that it knows (X-HA-Epoch) and sends the request to the gate
// beside the primary. That one gives it to the instance if its own lease is valid now and has
// this very epoch; else it refuses, and the first gate looks again. If the client has reached the
// gate beside the primary, the first step is left out.
//
// While nobody serves, the first gate holds requests, within Limits. It sends a request again
// only if the attempt certainly did not start, or, at most once, if its method or an Idempotency-Key
// says that twice is as good as once.
//
// When a lease ends, the gate beside it takes nothing more under it at once and cuts what still
// runs; in a switchover it first lets that finish, see Drained.
//
// Headers that begin with X-HA- belong to the gates: those of anybody else are dropped, but for
// X-HA-Group, with which a client may choose its group. Another gate is known by a pass: a random
// text that each process makes anew and gives to the members of its cluster, and to nobody else, over the
// connections between the nodes. So whoever can read that traffic, or that between gates, can pass for a gate: with
// TLS on both nobody can.
//
// An inference request survives its server if Route.Resume says so: the client's gate keeps the
// request and the output so far, and sends the request again or has the next server continue.
//
// A route may opt in to a Fallback, which gives up one server at a time, to ClientLimits, and to passing only
// inference paths. The gate that the client has reached applies them.
//
// Settings and its parts are a supported API, as part of node.Config. The rest of this package is kept for compatibility only.
package gate
