// SPDX-License-Identifier: Apache-2.0

// Package warm keeps the prefix cache of a standby model server warm.
//
// The gate on the primary's host offers each request that the primary accepted to a [Warmer], which
// rewrites it to ask for one token and sends it to the likely successor. The gate on that host
// passes it through a [Standby], which cancels it when the model server is needed for clients.
//
// Only known text generation engines are warmed, because any other program may act on a request.
//
// Warming is best effort: a request that does not fit or that fails is dropped, never retried.
// Prompts and credentials stay in memory, and only until they are sent or dropped.
package warm
