// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/testutil/faultnet"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// Streams are disturbed message by message.
func TestNetworkAndStreams(t *testing.T) {
	m, n := newMesh(), faultnet.New()
	a := m.add(t, "n1", func(o *Options) { o.Fault = n })
	b := m.add(t, "n2", nil)
	answer(t, b, accept)
	l := openPipeline(t, a)
	send := func(prev uint64) raft.AppendFuture {
		t.Helper()
		f, err := l.AppendEntries(appendOf("n1", 5, prev, 1), &raft.AppendEntriesResponse{})
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	if err := send(0).Error(); err != nil {
		t.Fatal(err)
	}
	<-l.Consumer()
	h := n.HoldResponses("n1", "n2", KindPipeline)
	f := send(1)
	wait.Until(t, long, func() error {
		if h.Count() != 1 {
			return errors.New("the response is not held yet")
		}
		return nil
	})
	if len(l.Consumer()) != 0 {
		t.Error("a response that is held was delivered")
	}
	h.Release()
	if err := f.Error(); err != nil {
		t.Fatal(err)
	}
	<-l.Consumer()
	n.Refuse("n2", "n1") // responses are lost: the pipeline fails
	if _, err := l.AppendEntries(appendOf("n1", 5, 2, 1), &raft.AppendEntriesResponse{}); err != nil {
		t.Fatal(err)
	}
	if err := fail(t, l); status.Code(errors.Unwrap(errors.Unwrap(err))) != codes.Unavailable {
		t.Error(err)
	}
	if n.Sent("n1", "n2", KindPipeline) < 3 {
		t.Error("messages of the stream are not counted")
	}
}
