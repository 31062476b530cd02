// SPDX-License-Identifier: Apache-2.0

// Package hastatev1 has the generated messages and services of hastate's gRPC API.
//
// This package is a supported API, except for the Raft log records, which only nodes use.
package hastatev1
