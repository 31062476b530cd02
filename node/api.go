// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/api"
	"github.com/hastate/hastate/internal/api/httpapi"
	"github.com/hastate/hastate/internal/api/rpc"
)

// APIAddress is the address of the HTTP/JSON API as bound, empty if there is none.
func (n *Node) APIAddress() string {
	if n.apiListener == nil {
		return ""
	}
	return n.apiListener.Addr().String()
}

func (n *Node) serveAPI(ctx context.Context) error {
	server := httpapi.Server{
		Relay:     n.grpcServer.Relay,
		Addresses: []string{n.advertise, n.cfg.APIListen},
		Logger:    n.log,
	}
	if n.cfg.ServerTLS != nil {
		server.TLS = n.cfg.mutualCertificate().MutualHTTP()
	}
	return server.Serve(ctx, rpc.LimitConnections(n.apiListener, rpc.MaxRelays(), "API", n.log))
}

// knownGates implements api.Config.Gates.
func (n *Node) knownGates() (known []api.Gate) {
	if n.gate != nil {
		known = append(known, api.Gate{NodeID: n.cfg.NodeID, Address: n.gateAdvertise(), TLS: n.cfg.Gate.TLS != nil})
	}
	for id, peer := range n.gates.all() {
		known = append(known, api.Gate{
			NodeID:  id,
			Address: peer.Address,
			TLS:     peer.Certificate != "",
			Silent:  !n.members.Answers(raft.ServerID(id)),
		})
	}
	return known
}
