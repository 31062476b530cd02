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

// runSurvey says hello to the join list, to the addresses known for members, and to the nodes
// that the responses name. It learns where each responder is. It leaves out the addresses in skip.
// The error is a local one.
func (d *Discovery) runSurvey(ctx context.Context, skip ...string) (*survey, error) {
	result := &survey{answers: map[string]*pb.HelloResponse{}, joinClusters: map[string]string{}}
	asked := map[string]bool{d.cfg.Advertise: true}
	next := slices.Concat(d.cfg.Join, d.memberAddresses())
	for len(next) > 0 {
		var wave []string
		for _, address := range next {
			if !asked[address] && !slices.Contains(skip, address) && len(asked) < maxSurveyAddresses {
				asked[address] = true
				wave = append(wave, address)
			}
		}
		next = nil
		for _, resp := range d.helloAll(ctx, wave) {
			usable, err := d.addResponse(result, resp)
			if err != nil {
				return nil, err
			}
			if usable {
				next = append(next, d.leadsIn(resp.hello)...)
			}
		}
	}
	return result, nil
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
	for _, record := range d.machine.Members() {
		recorded[record.GetNodeId()] = record.GetAddress()
	}
	nodes := d.rosterOf(d.raft.GetConfiguration().Configuration())
	if !nodes.star {
		return slices.Concat(slices.Sorted(maps.Values(known)), slices.Sorted(maps.Values(recorded)))
	}
	ids, _ := d.hubs(nodes)
	if nodes.isVoter {
		rand.Shuffle(len(nodes.replicas), func(i, j int) { nodes.replicas[i], nodes.replicas[j] = nodes.replicas[j], nodes.replicas[i] })
		ids = nodes.all()
	}
	for _, id := range ids {
		addresses = append(addresses, known[id], recorded[id])
	}
	return slices.DeleteFunc(addresses, func(address string) bool { return address == "" })
}

// addResponse adds a response to a survey and reports whether it is from a possible peer.
func (d *Discovery) addResponse(result *survey, resp response) (bool, error) {
	if claim := d.conflictIn(resp); claim != nil {
		if result.conflict == nil {
			result.conflict = claim
		}
		return false, nil
	}
	if resp.err == nil && resp.hello.GetNodeId() == d.cfg.NodeID {
		return false, nil // this process, at another of its addresses
	}
	if why := d.whyUnusable(result, resp); why != "" {
		result.troubles = append(result.troubles, fmt.Sprintf("%s: %s", resp.endpoint, why))
		return false, nil
	}
	reply := resp.hello
	result.answers[reply.GetNodeId()] = reply
	d.existing.note(reply.GetNodeId(), reply.GetClusterId(), reply.GetHasState())
	if !reply.GetHasState() &&
		reply.GetBootstrapExpect() > 0 &&
		d.foundsWith(reply) &&
		d.admission.noteEmptyFounder(reply.GetNodeId(), d.cfg.BootstrapExpect) {
		if err := d.identity.SetAdmitted(); err != nil {
			return false, err
		}
	}
	d.meet(reply)
	return true, nil
}

// whyUnusable says why a response is not that of a possible peer, empty if it is.
func (d *Discovery) whyUnusable(result *survey, resp response) string {
	if cluster, foreign := foreignClusterIn(resp.err); foreign {
		d.noteForeignAt(resp.endpoint, cluster)
		return "a node of another cluster runs there"
	}
	if resp.err != nil {
		return remoteText(resp.err)
	}
	if d.checkReturned(resp.hello) != nil {
		return fmt.Sprintf("a former node %s, or one with older data, runs there", resp.hello.GetNodeId())
	}
	d.foreign.clear(resp.String())
	// A node without a cluster is refused by none. The join list says which one is meant: a
	// learned address may belong to another cluster by now. Its responses come first in a survey.
	switch cluster := resp.hello.GetClusterId(); {
	case cluster == "":
	case slices.Contains(d.cfg.Join, resp.address):
		result.joinClusters[cluster] = resp.String()
	case len(result.joinClusters) > 0 && result.joinClusters[cluster] == "":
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
			for j, target := range endpoints {
				asking.Go(func() { responses[i][j] = d.helloAt(ctx, target) })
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

func (d *Discovery) helloAt(ctx context.Context, target endpoint) response {
	resp := response{endpoint: target}
	resp.err = d.call(target, func(conn *grpc.ClientConn) (err error) {
		resp.hello, err = d.hello(ctx, conn)
		return err
	})
	return resp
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
func (d *Discovery) dialEndpoint(target endpoint) (*grpc.ClientConn, error) {
	opts := d.cfg.Dial
	host, _, err := net.SplitHostPort(target.address)
	if opts == nil && !d.cfg.AllowPlaintext && (err != nil || !input.Loopback(host)) {
		return nil, fmt.Errorf(
			"%w: %s is not loopback and there is no TLS: configure certificates, or allow plaintext explicitly",
			hastate.ErrInvalid, target.address,
		)
	}
	if opts == nil {
		opts = []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}
	}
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

// conflictIn returns the claim in a response that this process must not act under its ID.
func (d *Discovery) conflictIn(resp response) *conflict {
	switch {
	case status.Code(resp.err) == codes.AlreadyExists:
		return &conflict{at: resp.endpoint, reason: remoteText(resp.err)}
	case resp.err == nil && resp.hello.GetNodeId() == d.cfg.NodeID && resp.hello.GetBootId() != d.bootID:
		return &conflict{
			at: resp.endpoint,
			reason: fmt.Sprintf(
				"node id %q is in use by a running node at %s: give this one its own id, or stop the other",
				d.cfg.NodeID, resp.address,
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
