// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"context"
	"errors"
	"net/http"
)

// maxDials is how many connections to one gate are opened at a time for clients' requests. A gate
// that is short of CPU would otherwise get a new one for each request, and do nothing but handshakes.
// Across a round trip of 100 ms, it still allows 640 new connections per second.
const maxDials = 128

var errDialUnneeded = errors.New("the request no longer needs a connection")

// Forward sends a client's request to another gate. Unlike a poll, it may have to wait for its turn
// to open a connection, and meanwhile takes any that becomes idle.
func (p *Peers) Forward(req *http.Request, grpc bool) (*http.Response, error) {
	return p.For(grpc).deliver(req, &delivery{takesTurns: !grpc}) // gRPC calls share a connection
}

// awaitDialTurn returns when a dial may begin, which calls done when it has ended.
func (p *Peers) awaitDialTurn(ctx context.Context, node string) (done func(), _ error) {
	request, _ := ctx.Value(deliveryKey{}).(*delivery)
	if request == nil || !request.takesTurns {
		return func() {}, nil
	}

	entry, _ := p.dials.LoadOrStore(node, make(chan struct{}, maxDials))
	running := entry.(chan struct{})
	select {
	case running <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	// http.Transport does not cancel a dial whose request has ended, or has got another connection.
	if !request.needsConn.Load() {
		<-running
		return nil, errDialUnneeded
	}
	return func() { <-running }, nil
}
