// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"slices"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/sockets"
)

// endpoint is one IP address behind a configured or learned address.
type endpoint struct {
	// address is the host:port as it was given. A TLS certificate is verified against it.
	address string
	// dial is where to connect; the same as address unless a name has several IP addresses.
	dial string
}

func (e endpoint) String() string {
	if e.dial == e.address {
		return e.address
	}
	return e.address + " (" + e.dial + ")"
}

// maxEndpoints bounds the IP addresses that are tried for one name.
const maxEndpoints = 32

// endpointsOf returns one endpoint for each IP address of a name that has several. Otherwise it
// returns the address itself, even if the lookup fails: the dial then reports the cause.
func (d *Discovery) endpointsOf(ctx context.Context, address string) []endpoint {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	var ips []string
	host, port, err := net.SplitHostPort(address)
	if err == nil {
		ips, err = d.lookupHost(ctx, host)
	}
	if err != nil || len(ips) < 2 {
		return []endpoint{{address: address, dial: address}}
	}
	slices.Sort(ips)
	var endpoints []endpoint
	for _, ip := range ips[:min(len(ips), maxEndpoints)] {
		endpoints = append(endpoints, endpoint{address: address, dial: net.JoinHostPort(ip, port)})
	}
	return endpoints
}

// Dial opens a connection to an address, which the caller closes.
func (d *Discovery) Dial(address string) (*grpc.ClientConn, error) {
	return d.dialEndpoint(endpoint{address: address, dial: address})
}

// DialMember opens a new connection to a member.
func (d *Discovery) DialMember(id raft.ServerID) (*grpc.ClientConn, error) {
	return d.dialNode(string(id), d.AddressOf(id))
}

// dialNode is Dial that verifies a certificate against the node's ID, as the Raft transport does.
func (d *Discovery) dialNode(id, address string) (*grpc.ClientConn, error) {
	if d.cfg.Dial == nil {
		return d.Dial(address) // plaintext has no certificate to verify
	}
	return d.dialEndpoint(endpoint{address: url.PathEscape(id), dial: address})
}

// dialEndpoint opens a connection to an endpoint. Without TLS, it must be on loopback unless
// plaintext is allowed. It ignores HTTPS_PROXY, which is for traffic that leaves the cluster.
func (d *Discovery) dialEndpoint(target endpoint) (*grpc.ClientConn, error) {
	opts := d.cfg.Dial
	if opts == nil {
		host, _, err := net.SplitHostPort(target.address)
		loopback := err == nil && input.Loopback(host)
		if !loopback && !d.cfg.AllowPlaintext {
			return nil, fmt.Errorf(
				"%w: %s is not loopback and there is no TLS: configure certificates, or allow plaintext explicitly",
				hastate.ErrInvalid, target.address,
			)
		}
		opts = []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}
	}

	// The certificate is verified against target.address, but the connection goes to target.dial.
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		return sockets.Dial(ctx, &net.Dialer{}, target.dial)
	}
	conn, err := grpc.NewClient("passthrough:///"+target.address,
		append(opts, grpc.WithNoProxy(), grpc.WithContextDialer(dial))...)
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", target, err)
	}
	return conn, nil
}
