// SPDX-License-Identifier: Apache-2.0

package drill

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/transport"
)

var errIsolated = status.Error(codes.Unavailable, "the message was dropped by an isolate-node drill")

// Isolation cuts a node off from its peers. As in a network partition, a message gets no response:
// it is held until the isolation ends, and then dropped. The zero value passes everything.
type Isolation struct {
	// healed is nil unless the node is isolated.
	healed atomic.Pointer[chan struct{}]
}

// exemptKey marks the context of a call that passes the isolation.
type exemptKey struct{}

// begin isolates the node until heal is called, and for at most limit.
func (i *Isolation) begin(limit time.Duration) (heal func()) {
	healed := make(chan struct{})
	i.healed.Store(&healed)
	end := sync.OnceFunc(func() {
		i.healed.Store(nil)
		close(healed)
	})
	timer := time.AfterFunc(limit, end)
	return func() {
		timer.Stop()
		end()
	}
}

// Active reports whether the node is isolated.
func (i *Isolation) Active() bool { return i.healed.Load() != nil }

// Check returns nil at once unless the node is isolated. The server calls it for a peer's messages.
func (i *Isolation) Check(ctx context.Context) error {
	healed := i.healed.Load()
	if healed == nil || ctx.Value(exemptKey{}) != nil {
		return nil
	}
	select {
	case <-*healed:
		return errIsolated
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

// DialOptions subject a connection to a peer to the isolation.
func (i *Isolation) DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(transport.FaultUnaryInterceptor(i, "", "")),
		grpc.WithChainStreamInterceptor(transport.FaultStreamInterceptor(i, "", "")),
	}
}

// Before implements transport.FaultHook.
func (i *Isolation) Before(ctx context.Context, _, _ raft.ServerID, _ string) error {
	return i.Check(ctx)
}

// After implements transport.FaultHook.
func (i *Isolation) After(ctx context.Context, _, _ raft.ServerID, _ string, err error) error {
	if err != nil {
		return err
	}
	return i.Check(ctx)
}
