// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/transport"
)

func TestSilenceCause(t *testing.T) {
	n := opens(t, single(t.TempDir()))
	sent, _ := metadata.FromOutgoingContext(transport.Outgoing(t.Context(), "", "n2", "n3"))
	wrongNode := n.transport.CheckIncoming(metadata.NewIncomingContext(t.Context(), sent))
	n.conflict.Store(&conflict{reason: "old data"})
	failed := func(text string) error {
		return status.Errorf(codes.DeadlineExceeded, "latest balancer error: connection error: desc = %q", text)
	}
	for _, tc := range []struct {
		err  error
		want string
	}{
		{wrongNode, " answers as node n1: "},
		{n.CheckSuspended(), "old data"},
		{
			failed("transport: authentication handshake failed: tls: failed to verify certificate: x509: " +
				"unknown authority"),
			"(tls: failed to verify certificate: x509: unknown authority)",
		},
		{
			failed("error reading server preface: remote error: tls: bad certificate"),
			"(remote error: tls: bad certificate)",
		},
		{failed("dial tcp 127.0.0.1:1: connect: connection refused"), ""},
		{status.Error(codes.DeadlineExceeded, "context deadline exceeded"), ""},
	} {
		n.silences.Clear()
		n.diagnoseSilence(t.Context(), "n1", nil, tc.err)
		if got := n.SilenceCause("n1"); !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%v: got %q, want %q", tc.err, got, tc.want)
		}
	}
}
