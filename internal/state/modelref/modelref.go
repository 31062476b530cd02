// SPDX-License-Identifier: Apache-2.0

// Package modelref has the one rule for whether two references mean the same model.
package modelref

import pb "github.com/hastate/hastate/proto/hastate/v1"

// Same compares the digests. If either reference lacks one, it compares names and versions.
func Same(a, b *pb.ModelRef) bool {
	if a.GetDigest() != "" && b.GetDigest() != "" {
		return a.GetDigest() == b.GetDigest()
	}
	return a.GetName() != "" && a.GetName() == b.GetName() && a.GetVersion() == b.GetVersion()
}
