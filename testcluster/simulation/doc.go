// SPDX-License-Identifier: Apache-2.0

// Package simulation measures what gates and health checks cost and gain, beside a direct connection.
// It has only tests.
//
// A seed draws servers, links, clients and faults. They run twice in fake time: through real gates
// with the settings of "hactl init", and directly. The run through gates must keep the invariants, and
// the figures of both go into a scorecard. The health checks and the decision to restart a server are
// the real ones. Raft is not run: the gates follow a model of the cluster's decisions.
//
// See contributing/testing/simulation.md.
package simulation
