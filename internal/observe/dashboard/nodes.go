// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// hedgeDelay is how long the current node may take before the others are queried too.
	hedgeDelay = 500 * time.Millisecond
	// maxAddresses bounds the addresses learned from member lists. Replicas are learned only up to
	// fewAddresses, because each node that is queried asks all others.
	maxAddresses, fewAddresses = 64, 6
)

// nodes has a client for each endpoint and each member, so that one endpoint is enough to start.
type nodes struct {
	options client.Options

	mu      sync.Mutex
	clients map[string]*client.Client // by address; nil once closed
	current string                    // the address whose status was last shown
	last    *pb.StatusResponse
}

func (n *nodes) dial(address string) (*client.Client, error) {
	o := n.options
	o.Endpoints = []string{address}
	o.NoDiscovery = true // the page shows what this node says
	return client.Dial(o)
}

// add makes a client for address. The caller holds mu, or has not shared n yet.
func (n *nodes) add(address string) error {
	if n.clients[address] != nil {
		return nil
	}
	c, err := n.dial(address)
	if err == nil {
		n.clients[address] = c
		n.current = cmp.Or(n.current, address)
	}
	return err
}

func (n *nodes) close() (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.clients {
		err = errors.Join(err, c.Close())
	}
	n.clients = nil
	return err
}

func (n *nodes) snapshot() (clients map[string]*client.Client, current string, last *pb.StatusResponse) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.clients), n.current, n.last
}

// status returns the status of a node that knows a leader. If none does, it settles for the node
// that knows the most members, since an isolated or empty node responds too.
func (n *nodes) status(ctx context.Context) (*pb.StatusResponse, error) {
	type response struct {
		address string
		status  *pb.StatusResponse
		err     error
	}
	clients, current, last := n.snapshot()
	var queries sync.WaitGroup
	defer queries.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	responses := make(chan response, len(clients))
	for address, c := range clients {
		queries.Go(func() {
			r := response{address: address}
			if address != current {
				r.err = retry.Sleep(ctx, hedgeDelay)
			}
			if r.err == nil {
				r.status, r.err = call(
					ctx,
					c,
					client.Repeatable,
					pb.NewClusterServiceClient,
					pb.ClusterServiceClient.Status,
					&pb.StatusRequest{AskOthers: true, WithOutput: true},
				)
			}
			id := last.GetHeader().GetClusterId()
			if r.err == nil && id != "" && id != r.status.GetHeader().GetClusterId() {
				r.err = hastate.ErrOtherCluster
			}
			responses <- r
		})
	}
	var best response
	failure := hastate.ErrClosed
	for range clients {
		switch r := <-responses; {
		case errors.Is(r.err, hastate.ErrNoLeader) && r.address == current: // a node needs none for its status
			failure = errors.New(whyNoStatus(r.err))
		case r.err != nil && r.address == current:
			failure = fmt.Errorf("%s.\n%w", whyNoStatus(r.err), r.err)
		case r.err != nil:
		case r.status.GetLeaderId() != "":
			return n.use(r.address, r.status), nil
		case best.status == nil:
			defer time.AfterFunc(2*hedgeDelay, cancel).Stop()
			best = r
		case len(r.status.GetMembers()) > len(best.status.GetMembers()):
			best = r
		}
	}
	if best.status == nil {
		return nil, failure
	}
	return n.use(best.address, best.status), nil
}

// whyNoStatus returns the page's first line for the error of a node.
func whyNoStatus(err error) string {
	// gRPC passes on only the text of a failed handshake.
	failsInTLS := strings.Contains(err.Error(), "tls: ") || strings.Contains(err.Error(), "x509: ")
	switch {
	case errors.Is(err, hastate.ErrOtherCluster):
		return "the nodes now belong to another cluster: restart the dashboard if the cluster was rebuilt"
	case failsInTLS:
		return "the nodes and the dashboard do not trust each other's certificates: " +
			"restart the dashboard if the cluster was rebuilt, or a certificate was renewed"
	case auth.Denied(err):
		return "the nodes refuse the dashboard's certificate: restart the dashboard with another one"
	}
	return "no node responds: check that the nodes are running and reachable"
}

// use makes address the current node, and learns the members' addresses from its status.
func (n *nodes) use(address string, st *pb.StatusResponse) *pb.StatusResponse {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.current = address
	n.last = st
	for _, m := range st.GetMembers() {
		if n.clients != nil &&
			len(n.clients) < maxAddresses &&
			(m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER || len(n.clients) < fewAddresses) {
			_ = n.add(m.GetAddress()) // refused if that would be plaintext to another host
		}
	}
	return st
}

// client returns the client of the current node.
func (n *nodes) client() *client.Client {
	clients, current, _ := n.snapshot()
	return clients[current]
}

// voter returns the client of a reachable voter, preferably of the current node. If there is none,
// it returns that of the current node.
func (n *nodes) voter() *client.Client {
	clients, current, last := n.snapshot()
	var other *client.Client
	for _, m := range last.GetMembers() {
		switch {
		case m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER:
		case m.GetNodeId() == last.GetHeader().GetNodeId():
			return clients[current]
		case m.GetReachable():
			other = cmp.Or(other, clients[m.GetAddress()])
		}
	}
	return cmp.Or(other, clients[current])
}

// call runs one method of a service. c is nil once the dashboard is closed.
func call[Service, Req, Resp any](ctx context.Context, c *client.Client, kind client.Kind, service func(
	grpc.ClientConnInterface,
) Service,
	method func(Service, context.Context, Req, ...grpc.CallOption) (Resp, error), req Req, options ...grpc.CallOption,
) (resp Resp, err error) {
	if c == nil {
		return resp, hastate.ErrClosed
	}
	err = c.Call(ctx, kind, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
		resp, err = method(service(cc), ctx, req, options...)
		return err
	})
	return resp, err
}
