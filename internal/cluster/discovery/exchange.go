// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/timeralign"
	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// peerState is the latest news of another node.
type peerState struct {
	entry
	applied uint64
	heardAt      time.Time
	// relayed is set if the news is from a directory.
	relayed bool
	// reachedAt is when it last responded over the transport, at the address that this node has for
	// it.
	reachedAt time.Time
}

// notePeer reports whether the greeting replaces a known gate.
func (d *Discovery) notePeer(peer greeting) (newGate bool) {
	info := entryOf(peer)
	d.mu.Lock()
	defer d.mu.Unlock()
	before, known := d.peers[info.id]
	if !known && len(d.peers) >= datadir.MaxAddresses {
		return false
	}
	if info.gate.address == "" { // only a member's request has it
		info.gate = before.gate
	}
	if info.bootID != before.bootID { // the new process does not know the gate here
		before.reachedAt = time.Time{}
	}
	d.peers[info.id] = peerState{entry: info, applied: peer.GetAppliedIndex(), heardAt: time.Now(), reachedAt: before.reachedAt}
	return before.gate.address != "" && before.gate != info.gate
}

// standInDelay is how much longer relayed news may take without the voters: the replicas must first
// turn to the stand-ins.
const standInDelay = heardWithin + 2*ExchangeInterval

// Seen is what membership knows of another node.
func (d *Discovery) Seen(id raft.ServerID) (member.Seen, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	peer, ok := d.peers[string(id)]
	seen := member.Seen{
		Applied:         peer.applied,
		Version:         peer.version,
		FeatureLevel:    peer.level,
		RoleCertificate: peer.roleCertificate,
		Age:             time.Since(peer.heardAt),
	}
	if peer.relayed && time.Since(d.voterDirectoryAt) > ExchangeInterval*3/2 {
		seen.Grace = standInDelay
	}
	return seen, ok
}

// ExchangeInterval is how often nodes tell each other how far they have got.
const ExchangeInterval = time.Second

// maxGreetings is how many may be under way: each is over after helloTimeout.
const maxGreetings = 2 * datadir.MaxAddresses

// Exchange greets this node's contacts until ctx ends. A Hello carries addresses that changed,
// applied indexes for the promotion of replicas, versions, and gates, for which others may wait:
// see GreetSoon.
func (d *Discovery) Exchange(ctx context.Context) error {
	var greetings errgroup.Group // one that waits for a dead node keeps up no other
	greetings.SetLimit(maxGreetings)
	defer func() { _ = greetings.Wait() }() // they return no errors
	round := time.NewTimer(timeralign.In(d.GreetEvery))
	defer round.Stop()
	for {
		regular := false
		select {
		case <-ctx.Done():
			return nil
		case <-d.GreetDue:
		case <-round.C:
			regular = true
			round.Reset(timeralign.In(d.GreetEvery))
		}
		d.mu.Lock()
		due := d.greetNow
		announce := d.announce
		d.greetNow = nil
		d.announce = false
		d.mu.Unlock()
		if d.Suspended() {
			continue // its peers would learn this address for the ID
		}
		nodes := d.roster()
		ids, hubs := d.contacts(nodes)
		for _, id := range ids {
			if urgent := announce || due[id] || due[""]; !urgent && (!regular || d.greetedLately(nodes, id)) {
				continue
			}
			greetings.TryGo(func() error {
				hub := slices.Contains(hubs, id)
				if responded := d.exchangeWith(ctx, id, hub, announce); hub && !slices.Contains(nodes.voters, id) {
					d.noteStandIn(id, responded)
				}
				return nil
			})
		}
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

// announceGate has the leader of a star tell the replicas to read its directory now, because their
// gates cannot reach a replaced gate until they have. When many gates change, the regular rounds
// carry most of the news.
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
// has responded as a member.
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
	defer d.diagnoseSilence(ctx, id, reply, err)
	if err != nil || d.checkReturned(reply) != nil {
		return false // unreachable, or it refuses us and says so in its own log
	}
	if hub && reply.GetDirectory() != nil {
		d.readDirectory(id, reply.GetDirectory(), asked)
	}
	d.notePeer(reply)
	d.noteReached(id)
	return true
}

func (d *Discovery) noteReached(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if peer, known := d.peers[id]; known {
		peer.reachedAt = time.Now()
		d.peers[id] = peer
	}
}

// CanLead waits until another node could take over leadership at once: it answers over the
// connection that raft offers it leadership on, which may still have to be made after it was
// started anew, and follows with all that is committed.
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
		// Its former process may have ended while the question was on its way.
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

// OtherProfiles names the nodes that go by other timeouts: a leader that speaks as seldom as its
// own allow is taken for dead by those that wait for less. It is apart from Problems, since each
// node would say it of each other one.
func (d *Discovery) OtherProfiles() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var lines []string
	for _, id := range slices.Sorted(maps.Keys(d.peers)) {
		if theirs := d.peers[id].profile; theirs != "" && theirs != d.cfg.Profile {
			lines = append(lines, fmt.Sprintf(
				"node %s has the profile %q, this one %q: give all nodes the same --profile",
				id, theirs, d.cfg.Profile,
			))
		}
	}
	return lines
}

// client is the PeerService of another node, over the transport's connection.
func (d *Discovery) client(id string) (pb.PeerServiceClient, error) {
	conn, err := d.transport.Conn(raft.ServerID(id))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", id, err)
	}
	return pb.NewPeerServiceClient(conn), nil
}

// Peers counts the other nodes that this one has heard from.
func (d *Discovery) Peers() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.peers)
}
