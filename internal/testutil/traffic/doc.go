// SPDX-License-Identifier: Apache-2.0

// Package traffic keeps clients of the OpenAI API busy at several gates, checks each answer whole,
// and counts what was lost, and how the client was told. `make test-traffic` does it to real
// processes.
package traffic
