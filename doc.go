// SPDX-License-Identifier: Apache-2.0

// Package hastate holds the words that all parts of hastate share: its error
// sentinels, their gRPC form, and the limits of the API. It imports nothing of
// ours but the generated protocol.
//
// This package is a supported API.
package hastate

// ClusterMetadata is the gRPC metadata in which a caller names the cluster that it means, by the
// id in ReplyHeader. A node of another one refuses the call, or the stream, before it does
// anything: numbers of writers, epochs and revisions of one cluster may exist in another.
const ClusterMetadata = "hastate-cluster-bin"
