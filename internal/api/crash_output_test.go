// SPDX-License-Identifier: Apache-2.0

package api

import (
	"net"
	"testing"

	"google.golang.org/grpc/peer"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestHactlCrashOutput in testcluster/process has the callers with certificates.
func TestGetsOutput_WithoutACertificate(t *testing.T) {
	for address, want := range map[string]bool{"127.0.0.1": true, "::1": true, "192.0.2.1": false} {
		ctx := peer.NewContext(t.Context(), &peer.Peer{Addr: &net.TCPAddr{IP: net.ParseIP(address), Port: 1}})
		if got := getsOutput(ctx, &pb.StatusRequest{WithOutput: true}); got != want {
			t.Errorf("from %s: %v", address, got)
		}
		if getsOutput(ctx, &pb.StatusRequest{}) {
			t.Errorf("%s gets the output without asking", address)
		}
	}
	if getsOutput(t.Context(), &pb.StatusRequest{WithOutput: true}) {
		t.Error("a caller inside the node gets the output")
	}
}
