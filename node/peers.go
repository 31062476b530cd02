// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/aligned"
	"github.com/hastate/hastate/internal/member"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// peers asks other nodes, over the transport's control connections, and this
// node itself without a network.
type peers struct{ n *Node }

// client is the PeerService of another node.
func (p *peers) client(id string) (pb.PeerServiceClient, error) {
	conn, err := p.n.transport.Conn(raft.ServerID(id))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", id, err)
	}
	return pb.NewPeerServiceClient(conn), nil
}

// ask calls one method of PeerService on a node: locally if it is this one.
func ask[Req, Resp any](ctx context.Context, p *peers, id string, req Req,
	local func(pb.PeerServiceServer) func(context.Context, Req) (Resp, error),
	remote func(pb.PeerServiceClient) func(context.Context, Req, ...grpc.CallOption) (Resp, error),
) (Resp, error) {
	if id == p.n.cfg.NodeID {
		return local(p.n.services.Peer())(ctx, req)
	}
	client, err := p.client(id)
	if err != nil {
		var none Resp
		return none, err
	}
	resp, err := remote(client)(ctx, req)
	return resp, hastate.FromStatus(err)
}

// Canvass asks how an instance stands as a candidate.
func (p *peers) Canvass(ctx context.Context, id string, req *pb.CanvassRequest) (*pb.CanvassResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.CanvassRequest) (*pb.CanvassResponse, error) {
			return s.Canvass
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.CanvassRequest, ...grpc.CallOption) (*pb.CanvassResponse, error) {
			return c.Canvass
		})
}

// Nominate asks a candidate for its consent.
func (p *peers) Nominate(ctx context.Context, id string, req *pb.NominateRequest) (*pb.NominateResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.NominateRequest) (*pb.NominateResponse, error) {
			return s.Nominate
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.NominateRequest, ...grpc.CallOption) (*pb.NominateResponse, error) {
			return c.Nominate
		})
}

// Granted tells a candidate that its grant has committed.
func (p *peers) Granted(ctx context.Context, id string, req *pb.GrantedRequest) (*pb.GrantedResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.GrantedRequest) (*pb.GrantedResponse, error) {
			return s.Granted
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.GrantedRequest, ...grpc.CallOption) (*pb.GrantedResponse, error) {
			return c.Granted
		})
}

// Fence asks the holder to give up.
func (p *peers) Fence(ctx context.Context, id string, req *pb.FenceRequest) (*pb.FenceResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.FenceRequest) (*pb.FenceResponse, error) {
			return s.Fence
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.FenceRequest, ...grpc.CallOption) (*pb.FenceResponse, error) {
			return c.Fence
		})
}

// CancelDrain asks the holder to go on serving.
func (p *peers) CancelDrain(ctx context.Context, id string, req *pb.CancelDrainRequest) (*pb.CancelDrainResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.CancelDrainRequest) (*pb.CancelDrainResponse, error) {
			return s.CancelDrain
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.CancelDrainRequest, ...grpc.CallOption) (*pb.CancelDrainResponse, error) {
			return c.CancelDrain
		})
}

// progress is what is known of another node from its last answer.
type progress struct {
	applied uint64
	at      time.Time
	version string
	profile string
	// boot and admission are those of the process that said so.
	boot      string
	admission uint64
	// reached is when it last responded over the transport, at the address that this node has for it.
	reached time.Time
}

func (n *Node) noteProgress(g greeting) {
	id := g.GetNodeId()
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, known := n.progress[id]; !known && len(n.progress) >= maxAddresses {
		return
	}
	n.progress[id] = progress{applied: g.GetAppliedIndex(), at: time.Now(), version: g.GetVersion(), profile: g.GetProfile(), boot: g.GetBootId(), admission: g.GetAdmission(), reached: n.progress[id].reached}
}

// seen is what membership knows of another node.
func (n *Node) seen(id raft.ServerID) (member.Seen, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p, ok := n.progress[string(id)]
	return member.Seen{Applied: p.applied, Version: p.version, Age: time.Since(p.at)}, ok
}

// exchangeInterval is how often nodes tell each other how far they have got.
const exchangeInterval = time.Second

// maxGreetings is how many may be under way: each is over after helloTimeout.
const maxGreetings = 256

// asks reports whether it is for this node to say hello to another now. The two do so by turns, since both learn from each, unless
// their clocks or the network keep one from its turn.
func (n *Node) asks(other string) bool {
	if seen, known := n.seen(raft.ServerID(other)); !known || seen.Age > n.greetEvery*3/2 {
		return true
	}
	turn := time.Now().Add(n.greetEvery/2).UnixNano() / int64(n.greetEvery)
	return (turn%2 == 0) == (n.cfg.NodeID < other)
}

// exchange says hello to every other member over and over: it carries addresses
// that changed, applied indexes for the promotion of replicas, versions, and gates, for which others may wait: see greetSoon.
func (n *Node) exchange(ctx context.Context) error {
	var greetings errgroup.Group // one that waits for a dead node keeps up no other
	greetings.SetLimit(maxGreetings)
	defer func() { _ = greetings.Wait() }() // they return no errors
	tick := time.NewTimer(aligned.In(n.greetEvery))
	defer tick.Stop()
	for {
		news := false
		select {
		case <-ctx.Done():
			return nil
		case <-n.greet:
			news = true
		case <-tick.C:
			tick.Reset(aligned.In(n.greetEvery))
		}
		if n.conflict.Load() != nil {
			continue // its peers would learn this address for the ID
		}
		configuration, _ := n.machine.Configuration()
		for _, server := range configuration.Servers {
			if id := string(server.ID); id != n.cfg.NodeID && (news || n.asks(id)) {
				greetings.TryGo(func() error { n.exchangeWith(ctx, string(server.ID)); return nil })
			}
		}
	}
}

// greetSoon has exchange say hello now.
func (n *Node) greetSoon() {
	select {
	case n.greet <- struct{}{}:
	default:
	}
}

func (n *Node) exchangeWith(ctx context.Context, id string) {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	client, err := n.peers.client(id)
	if err != nil {
		return
	}
	reply, err := client.Hello(ctx, n.helloToMember(), grpc.WaitForReady(true)) // it may have just started
	defer n.diagnoseSilence(ctx, id, reply, err)
	if err != nil {
		return // unreachable, or it refuses us and says so in its own log
	}
	if n.checkReturned(reply) == nil {
		n.noteProgress(reply)
		n.noteReached(id)
	}
}

func (n *Node) noteReached(id string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if p, known := n.progress[id]; known {
		p.reached = time.Now()
		n.progress[id] = p
	}
}

// canLead waits until another node could take over leadership at once: it answers over the connection that raft offers it
// leadership on, which may still have to be made after it was started anew, and follows with all that is committed.
func (n *Node) canLead(ctx context.Context, id raft.ServerID) error {
	client, err := n.peers.client(string(id))
	if err != nil {
		return err
	}
	again := time.NewTicker(10 * time.Millisecond)
	defer again.Stop()
	for {
		_, err := client.Hello(ctx, n.helloToMember(), grpc.WaitForReady(true))
		if err == nil {
			break
		}
		// Its former process may have ended while the question was on its way.
		if status.Code(err) != codes.Unavailable || ctx.Err() != nil {
			return fmt.Errorf("the node does not respond: %w", hastate.FromStatus(err))
		}
		select {
		case <-again.C:
		case <-ctx.Done():
		}
	}
	if err := n.transport.AwaitFollower(ctx, id, n.raft.CommitIndex()); err != nil {
		return fmt.Errorf("the node has not caught up with the log yet: %w", err)
	}
	return nil
}

// learnRecord remembers where a node is by its record, unless the record says what it had said before (recorded, by node). One that
// has moved tells of it itself, and its record changes only when there is a leader again. So the records that are found at start
// replace no known address either.
func (n *Node) learnRecord(recorded map[string]string, m *pb.Member, atStart bool) {
	id, address := m.GetNodeId(), m.GetAddress()
	_, known := n.identity.Address(id)
	stale := known && (atStart || recorded[id] == address)
	recorded[id] = address
	if !stale && n.learn(id, address) {
		n.log.Info("member address", "peer", id, "address", address)
	}
}

// followMembers keeps the addresses on disk in step with the member records, so
// that a whole cluster can restart, and lets go of nodes that were removed.
func (n *Node) followMembers(ctx context.Context) error {
	members := map[string]bool{}
	greeted := members // as this node knew its cluster
	recorded := map[string]string{}
	for atStart := true; ; atStart = false {
		changed := n.machine.Changed()
		before := members
		members = map[string]bool{}
		for _, m := range n.machine.Members() {
			members[m.GetNodeId()] = true
			n.learnRecord(recorded, m, atStart)
		}
		for id := range before {
			if !members[id] && id != n.cfg.NodeID {
				n.forget(id)
			}
		}
		var later <-chan time.Time
		if !n.forgetStrangers() {
			later = time.After(aligned.In(strangerInterval))
		}
		if cluster := n.machine.ClusterID(); cluster != "" {
			if err := n.identity.Pin(cluster); err != nil {
				return err
			}
			if !maps.Equal(members, greeted) {
				greeted = members
				n.greetSoon() // they may not know the gate here, nor it theirs
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-later:
		}
	}
}

// resolve finds the address of a node by its id.
func (n *Node) resolve(id raft.ServerID) (string, error) {
	if address, ok := n.identity.Address(string(id)); ok {
		return address, nil
	}
	return "", fmt.Errorf("%w: the address of node %q is not known yet", hastate.ErrNotFound, id)
}
