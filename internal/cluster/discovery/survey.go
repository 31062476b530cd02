// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
)

// response is the outcome of a Hello to one endpoint.
type response struct {
	endpoint
	hello *peerpb.HelloResponse
	err   error
}

// survey is what one round of Hello requests has found.
type survey struct {
	// answers are by node ID.
	answers map[string]*peerpb.HelloResponse
	// joinClusters maps the clusters that answered at the join addresses to one such address.
	joinClusters map[string]string
	// troubles has a line for each endpoint that gave no usable answer.
	troubles []string
	// conflict is the first claim that another process is the rightful node with this ID.
	conflict *conflict
	// older is the refusal of a node that has responded but is too old, or nil.
	older error
}

// trouble lists the addresses that gave no usable answer, as the end of a message.
func (s *survey) trouble() string {
	if len(s.troubles) == 0 {
		return ""
	}
	return " (" + strings.Join(s.troubles, "; ") + ")"
}

// runSurvey sends a Hello to the join list, to the members' known addresses, and to the nodes that
// the responses name, but not to the addresses in skip. It learns where each responder is. An error
// is a local one: a peer's error is part of the result.
func (d *Discovery) runSurvey(ctx context.Context, skip ...string) (*survey, error) {
	result := &survey{answers: map[string]*peerpb.HelloResponse{}, joinClusters: map[string]string{}}
	asked := map[string]bool{d.cfg.Advertise: true}
	next := slices.Concat(d.cfg.Join, d.memberAddresses())
	for len(next) > 0 {
		// Each wave asks the addresses that the previous one has found.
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
				next = append(next, d.nextAddressesIn(resp.hello)...)
			}
		}
	}
	return result, nil
}

// nextAddressesIn returns the addresses in a response that a survey asks next, normally all that
// the responder knows.
func (d *Discovery) nextAddressesIn(hello *peerpb.HelloResponse) []string {
	// A new node that only joins has found enough with a founder or the leader's address. It asks
	// only the leader, and any address on record for its own ID, where a duplicate may run.
	// Otherwise a whole fleet would call the first few nodes that joined.
	founding := hello.GetBootstrapExpect() > 0 && !hello.GetHasState()
	onlyJoins := d.cfg.BootstrapExpect == 0 && !d.hasState()
	if onlyJoins && (founding || hello.GetLeaderAddress() != "") {
		return nonEmpty(hello.GetKnown()[d.cfg.NodeID], hello.GetLeaderAddress())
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
	nodes := d.latestRoster()
	if !nodes.star {
		knownSorted := slices.Sorted(maps.Values(known))
		recordedSorted := slices.Sorted(maps.Values(recorded))
		return slices.Concat(knownSorted, recordedSorted)
	}

	ids := d.hubs(nodes)
	if nodes.isVoter {
		// A survey may not reach all replicas, so each one takes them in another order.
		replicas := nodes.replicas
		rand.Shuffle(len(replicas), func(i, j int) { replicas[i], replicas[j] = replicas[j], replicas[i] })
		ids = slices.Concat(nodes.voters, replicas)
	}
	for _, id := range ids {
		addresses = append(addresses, known[id], recorded[id])
	}
	return nonEmpty(addresses...)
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
	if err := feature.CheckNode(reply.GetNodeId(), reply.GetFeatureLevel()); err != nil {
		result.older = err
		return false, nil
	}
	result.answers[reply.GetNodeId()] = reply
	d.existing.note(reply.GetNodeId(), reply.GetClusterId(), reply.GetHasState())
	if err := d.countFounder(reply); err != nil {
		return false, err
	}
	d.acceptGreeting(reply)
	return true, nil
}

// countFounder counts a response toward this node's admission if it is from a founder without data,
// and saves the admission once all founders have responded.
func (d *Discovery) countFounder(reply *peerpb.HelloResponse) error {
	isEmptyFounder := !reply.GetHasState() && reply.GetBootstrapExpect() > 0
	if !isEmptyFounder || !d.mayBootstrapWith(reply) {
		return nil
	}
	if admitted := d.admission.noteEmptyFounder(reply.GetNodeId(), d.cfg.BootstrapExpect); !admitted {
		return nil
	}
	return d.identity.SetAdmitted()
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
	if d.checkNotStale(resp.hello) != nil {
		return fmt.Sprintf("a former node %s, or one with older data, runs there", resp.hello.GetNodeId())
	}
	d.foreign.clear(resp.String()) // the endpoint no longer refuses this node as foreign

	// Any cluster answers a node that has none yet, and a learned address may belong to another
	// cluster by now. So record the clusters at the join addresses, whose responses come first, and
	// reject any other.
	cluster := resp.hello.GetClusterId()
	switch {
	case cluster == "":
		// The responder has no cluster either.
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

// HelloTo sends a Hello to an address over a new connection, since the node there is unknown.
func (d *Discovery) HelloTo(ctx context.Context, address string) (*peerpb.HelloResponse, error) {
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

// hello sends a survey's Hello. It fails if a recovery has separated the two nodes.
func (d *Discovery) hello(ctx context.Context, conn *grpc.ClientConn) (*peerpb.HelloResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	hello, err := peerpb.NewPeerServiceClient(conn).Hello(ctx, d.Introduce())
	if err == nil {
		err = d.checkGeneration(hello)
	}
	return hello, err
}

// remoteText is the message of a peer's error.
func remoteText(err error) string { return status.Convert(err).Message() }
