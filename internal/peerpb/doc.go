// SPDX-License-Identifier: Apache-2.0

// Package peerpb is the generated code of the services that only nodes and application gates call:
// internal.proto and app_gate.proto in proto/hastate/v1.
package peerpb
