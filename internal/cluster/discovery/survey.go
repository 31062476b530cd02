// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/sockets"
	pb "github.com/hastate/hastate/proto/hastate/v1"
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

// response is the outcome of a Hello to one endpoint.
type response struct {
	endpoint
	hello *pb.HelloResponse
	err   error
}

// survey is what one round of Hello requests has found.
type survey struct {
	// answers are by node ID.
	answers map[string]*pb.HelloResponse
	// joinClusters maps the clusters that answered at the join addresses to one such address.
	joinClusters map[string]string
	troubles     []string
	// conflict is the first claim that another process is the rightful node with this ID.
	conflict *conflict
}

// trouble lists the addresses that gave no usable answer, as the end of a message.
func (s *survey) trouble() string {
	if len(s.troubles) == 0 {
		return ""
	}
	return " (" + strings.Join(s.troubles, "; ") + ")"
}

// askAround says hello to the join list, to the addresses known for members, and to the nodes
// that the responses name. It learns where each responder is. It leaves out the addresses in skip.
// The error is a local one.
func (d *Discovery) askAround(ctx context.Context, skip ...string) (*survey, error) {
	s := &survey{answers: map[string]*pb.HelloResponse{}, joinClusters: map[string]string{}}
	asked := map[string]bool{d.cfg.Advertise: true}
	next := slices.Concat(d.cfg.Join, d.memberAddresses())
	for len(next) > 0 {
		var wave []string
		for _, address := range next {
			if !asked[address] && !slices.Contains(skip, address) && len(asked) < maxJoin {
				asked[address] = true
				wave = append(wave, address)
			}
		}
		next = nil
		for _, r := range d.helloAll(ctx, wave) {
			usable, err := d.consider(s, r)
			if err != nil {
				return nil, err
			}
			if usable {
				next = append(next, d.leadsIn(r.hello)...)
			}
		}
	}
	return s, nil
}

// leadsIn returns the addresses in a response that a survey asks next. A new node that only joins
// needs no other node once it has found the leader's address or a founder, except one that has its
// ID. A whole fleet would otherwise call the first few that joined.
func (d *Discovery) leadsIn(hello *pb.HelloResponse) []string {
	founding := hello.GetBootstrapExpect() > 0 && !hello.GetHasState()
	if d.cfg.BootstrapExpect == 0 && !d.hasState() && (founding || hello.GetLeaderAddress() != "") {
		return slices.DeleteFunc([]string{hello.GetKnown()[d.cfg.NodeID], hello.GetLeaderAddress()},
			func(address string) bool { return address == "" })
	}
	return slices.Sorted(maps.Values(hello.GetKnown()))
}

// memberAddresses returns where a survey looks for members. In a star, the voters come first, since
// a survey is bounded, and a replica asks only its hubs.
func (d *Discovery) memberAddresses() (addresses []string) {
	known := d.identity.Addresses()
	recorded := map[string]string{}
	for _, m := range d.machine.Members() {
		recorded[m.GetNodeId()] = m.GetAddress()
	}
	r := d.rosterOf(d.raft.GetConfiguration().Configuration())
	if !r.star {
		return slices.Concat(slices.Sorted(maps.Values(known)), slices.Sorted(maps.Values(recorded)))
	}
	ids, _ := d.hubs(r)
	if r.votes {
		rand.Shuffle(len(r.replicas), func(i, j int) { r.replicas[i], r.replicas[j] = r.replicas[j], r.replicas[i] })
		ids = r.all()
	}
	for _, id := range ids {
		addresses = append(addresses, known[id], recorded[id])
	}
	return slices.DeleteFunc(addresses, func(address string) bool { return address == "" })
}

// consider adds a response to a survey and reports whether it is from a possible peer.
func (d *Discovery) consider(s *survey, r response) (bool, error) {
	if c := d.conflictIn(r); c != nil {
		if s.conflict == nil {
			s.conflict = c
		}
		return false, nil
	}
	if r.err == nil && r.hello.GetNodeId() == d.cfg.NodeID {
		return false, nil // this process, at another of its addresses
	}
	if why := d.unusable(s, r); why != "" {
		s.troubles = append(s.troubles, fmt.Sprintf("%s: %s", r.endpoint, why))
		return false, nil
	}
	reply := r.hello
	s.answers[reply.GetNodeId()] = reply
	d.existing.note(reply.GetNodeId(), reply.GetClusterId(), reply.GetHasState())
	if !reply.GetHasState() &&
		reply.GetBootstrapExpect() > 0 &&
		d.foundsWith(reply) &&
		d.admission.met(reply.GetNodeId(), d.cfg.BootstrapExpect) {
		if err := d.identity.SetAdmitted(); err != nil {
			return false, err
		}
	}
	d.meet(reply)
	return true, nil
}

// unusable says why a response is not that of a possible peer, empty if it is.
func (d *Discovery) unusable(s *survey, r response) string {
	if cluster, foreign := foreignClusterIn(r.err); foreign {
		d.noteForeignAt(r.endpoint, cluster)
		return "a node of another cluster runs there"
	}
	if r.err != nil {
		return remoteText(r.err)
	}
	if d.checkReturned(r.hello) != nil {
		return fmt.Sprintf("a former node %s, or one with older data, runs there", r.hello.GetNodeId())
	}
	d.foreign.clear(r.String())
	// A node without a cluster is refused by none. The join list says which one is meant: a
	// learned address may belong to another cluster by now. Its responses come first in a survey.
	switch cluster := r.hello.GetClusterId(); {
	case cluster == "":
	case slices.Contains(d.cfg.Join, r.address):
		s.joinClusters[cluster] = r.String()
	case len(s.joinClusters) > 0 && s.joinClusters[cluster] == "":
		return "a node of another cluster runs there"
	}
	return ""
}

// helloAll asks every IP address of every address concurrently. The responses keep the order.
func (d *Discovery) helloAll(ctx context.Context, addresses []string) []response {
	responses := make([][]response, len(addresses))
	var asking sync.WaitGroup
	for i, address := range addresses {
		asking.Go(func() {
			endpoints := d.endpointsOf(ctx, address)
			responses[i] = make([]response, len(endpoints))
			for j, e := range endpoints {
				asking.Go(func() { responses[i][j] = d.helloAt(ctx, e) })
			}
		})
	}
	asking.Wait()
	return slices.Concat(responses...)
}

// maxEndpoints bounds the IP addresses that are tried for one name.
const maxEndpoints = 32

// endpointsOf resolves an address. If that fails, so does the dial, and reports the cause.
func (d *Discovery) endpointsOf(ctx context.Context, address string) []endpoint {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	var ips []string
	host, port, err := net.SplitHostPort(address)
	if err == nil {
		ips, err = d.lookupHost(ctx, host)
	}
	if err != nil || len(ips) < 2 {
		return []endpoint{{address, address}}
	}
	slices.Sort(ips)
	var endpoints []endpoint
	for _, ip := range ips[:min(len(ips), maxEndpoints)] {
		endpoints = append(endpoints, endpoint{address, net.JoinHostPort(ip, port)})
	}
	return endpoints
}

// HelloTo asks one address with a connection of its own: nothing is known yet of who is there.
func (d *Discovery) HelloTo(ctx context.Context, address string) (*pb.HelloResponse, error) {
	conn, err := d.Dial(address)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	return d.hello(ctx, conn)
}

func (d *Discovery) helloAt(ctx context.Context, e endpoint) response {
	r := response{endpoint: e}
	r.err = d.call(e, func(conn *grpc.ClientConn) (err error) {
		r.hello, err = d.hello(ctx, conn)
		return err
	})
	return r
}

func (d *Discovery) hello(ctx context.Context, conn *grpc.ClientConn) (*pb.HelloResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	hello, err := pb.NewPeerServiceClient(conn).Hello(ctx, d.Introduce())
	if err == nil {
		err = d.checkGeneration(hello)
	}
	return hello, err
}

// Dial opens a connection to an address, which the caller closes.
func (d *Discovery) Dial(address string) (*grpc.ClientConn, error) {
	return d.dialEndpoint(endpoint{address, address})
}

// dialEndpoint connects directly: HTTPS_PROXY is for traffic that leaves the cluster.
func (d *Discovery) dialEndpoint(e endpoint) (*grpc.ClientConn, error) {
	opts := d.cfg.Dial
	host, _, err := net.SplitHostPort(e.address)
	if opts == nil && !d.cfg.AllowPlaintext && (err != nil || !input.Loopback(host)) {
		return nil, fmt.Errorf(
			"%w: %s is not loopback and there is no TLS: configure certificates, or allow plaintext explicitly",
			hastate.ErrInvalid, e.address,
		)
	}
	if opts == nil {
		opts = []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}
	}
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		return sockets.Dial(ctx, &net.Dialer{}, e.dial)
	}
	conn, err := grpc.NewClient("passthrough:///"+e.address,
		append(opts, grpc.WithNoProxy(), grpc.WithContextDialer(dial))...)
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", e, err)
	}
	return conn, nil
}

// conflictIn returns the claim in a response that this process must not act under its ID.
func (d *Discovery) conflictIn(r response) *conflict {
	switch {
	case status.Code(r.err) == codes.AlreadyExists:
		return &conflict{at: r.endpoint, reason: remoteText(r.err)}
	case r.err == nil && r.hello.GetNodeId() == d.cfg.NodeID && r.hello.GetBootId() != d.bootID:
		return &conflict{
			at: r.endpoint,
			reason: fmt.Sprintf(
				"node id %q is in use by a running node at %s: give this one its own id, or stop the other",
				d.cfg.NodeID, r.address,
			),
		}
	}
	return nil
}

// discardAdvice is how release 0.1.0 starts to tell a peer to delete its data.
var discardAdvice = []string{
	": correct its join list, or empty", ": empty its data folder", ": empty the data folder",
	": remove the node, empty the folder",
}

// remoteText is the message of a peer's error without any advice to delete data.
func remoteText(err error) string {
	text := status.Convert(err).Message()
	for _, advice := range discardAdvice {
		text, _, _ = strings.Cut(text, advice)
	}
	return text
}
