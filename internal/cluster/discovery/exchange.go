// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/storage/datadir"
)

// ExchangeInterval is how often nodes greet each other.
const ExchangeInterval = time.Second

// maxGreetings bounds the greetings in flight. Each ends within helloTimeout.
const maxGreetings = 2 * datadir.MaxAddresses

// allContacts is the ID with which GreetSoon greets every contact.
const allContacts = ""

// Exchange greets this node's contacts until ctx ends, once in GreetEvery and whenever GreetSoon
// asks for it. A Hello carries the node's address, version and gate, and its applied index, which
// decides whether a replica can be promoted.
func (d *Discovery) Exchange(ctx context.Context) error {
	// Greetings run concurrently, so that one to a dead node delays no other.
	var greetings errgroup.Group
	greetings.SetLimit(maxGreetings)
	defer func() { _ = greetings.Wait() }() // they return no errors
	timer := time.NewTimer(clock.InAligned(d.GreetEvery))
	defer timer.Stop()
	for {
		regular := false
		select {
		case <-ctx.Done():
			return nil
		case <-d.GreetDue:
		case <-timer.C:
			regular = true
			timer.Reset(clock.InAligned(d.GreetEvery))
		}
		d.greetRound(ctx, &greetings, regular)
	}
}

// greetRound starts the greetings that GreetSoon and announceGate have asked for. A regular round,
// which the timer starts, also greets the other contacts. It does not wait for the responses.
func (d *Discovery) greetRound(ctx context.Context, greetings *errgroup.Group, regular bool) {
	d.mu.Lock()
	greetNow := d.greetNow
	announce := d.announce
	d.greetNow = nil
	d.announce = false
	d.mu.Unlock()
	if d.Suspended() {
		return // a greeting would make the peers use this process's address for its node ID
	}

	nodes := d.roster()
	ids, hubs := d.contacts(nodes)
	greetAll := announce || greetNow[allContacts]
	for _, id := range ids {
		due := greetAll || greetNow[id] || (regular && !d.maySkipGreeting(nodes, id))
		if !due {
			continue
		}
		greetings.TryGo(func() error {
			isHub := slices.Contains(hubs, id)
			responded := d.exchangeWith(ctx, id, isHub, announce)
			isStandIn := isHub && !nodes.hasVoter(id)
			if isStandIn {
				d.noteStandIn(id, responded)
			}
			return nil
		})
	}
}

// GreetSoon greets a node now if it is a contact, or all contacts if id is empty.
func (d *Discovery) GreetSoon(id string) {
	d.mu.Lock()
	if d.greetNow == nil {
		d.greetNow = map[string]bool{}
	}
	d.greetNow[id] = true
	d.mu.Unlock()
	retry.Wake(d.GreetDue)
}

// announceGate spreads the news that a peer's gate was replaced. The leader of a star tells the
// replicas to read its directory now, because their gates cannot reach the new gate until they do.
// Announcements are rate limited, so when many gates change, the regular rounds carry the rest.
func (d *Discovery) announceGate() {
	d.ownDirectory.expire()
	if d.raft.State() != raft.Leader || !d.roster().star {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.announcedAt) >= ExchangeInterval/2 {
		d.announce = true
		d.announcedAt = time.Now()
		retry.Wake(d.GreetDue)
	}
}

// exchangeWith greets one node, and reads its directory if it is a hub. It reports whether the node
// has responded as a member. announce tells the node that this node's directory has changed.
func (d *Discovery) exchangeWith(ctx context.Context, id string, hub, announce bool) bool {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	client, err := d.client(id)
	if err != nil {
		return false
	}
	req := d.cfg.MemberHello()
	asked := time.Now()
	d.mu.Lock()
	req.WantDirectory = hub
	req.DirectoryVersion = d.directories[id].version
	req.DirectoryChanged = announce
	d.mu.Unlock()

	reply, err := client.Hello(ctx, req, grpc.WaitForReady(true)) // it may have just started
	if err == nil {
		err = d.checkGeneration(reply)
	}
	// Diagnose last, because that may take another RPC.
	defer d.diagnoseSilence(ctx, id, reply, err)
	if err != nil || d.checkNotStale(reply) != nil {
		return false // it is unreachable, or one of the two nodes refuses the other
	}
	if hub && reply.GetDirectory() != nil {
		d.readDirectory(id, reply.GetDirectory(), asked)
	}
	d.notePeer(reply)
	d.noteReached(id)
	return true
}

// CanLead waits until another node could take over leadership at once. It must respond over the
// connection that Raft uses for the transfer, which may not exist yet after a restart, and it must
// have all committed entries.
func (d *Discovery) CanLead(ctx context.Context, id raft.ServerID) error {
	client, err := d.client(string(id))
	if err != nil {
		return err
	}
	for {
		_, err := client.Hello(ctx, d.cfg.MemberHello(), grpc.WaitForReady(true))
		if err == nil {
			break
		}
		// Its former process may have exited while the request was in flight, so retry Unavailable.
		if status.Code(err) != codes.Unavailable || ctx.Err() != nil {
			return fmt.Errorf("the node does not respond: %w", hastate.FromStatus(err))
		}
		_ = retry.Sleep(ctx, 10*time.Millisecond) // the next call reports the end of ctx
	}
	if err := d.transport.AwaitFollower(ctx, id, d.raft.CommitIndex()); err != nil {
		return fmt.Errorf("the node has not caught up with the log yet: %w", err)
	}
	return nil
}

// client is the PeerService of another node, over the transport's connection.
func (d *Discovery) client(id string) (peerpb.PeerServiceClient, error) {
	conn, err := d.transport.Conn(raft.ServerID(id))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", id, err)
	}
	return peerpb.NewPeerServiceClient(conn), nil
}
