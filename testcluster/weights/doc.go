// SPDX-License-Identifier: Apache-2.0

// Package weights tests that a resumed response is the one that a real model was writing.
//
// A gate runs in front of a relay, which replays a server's stream up to an event and drops the
// connection. The real server then continues for a few tokens. Without flags, the tests use
// recordings of the hard cuts. See contributing/testing/real-servers.md.
package weights
