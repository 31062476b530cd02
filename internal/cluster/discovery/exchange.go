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

// progress is what is known of another node from its last answer.
type progress struct {
	applied         uint64
	at              time.Time
	version         string
	profile         string
	level           uint32
	roleCertificate bool
	// boot and admission are those of the process that said so.
	boot      string
	admission uint64
	// reached is when it last responded over the transport, at the address that this node has for it.
	reached time.Time
}

func (d *Discovery) noteProgress(g greeting) {
	id := g.GetNodeId()
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, known := d.progress[id]; !known && len(d.progress) >= datadir.MaxAddresses {
		return
	}
	d.progress[id] = progress{
		applied: g.GetAppliedIndex(), at: time.Now(), version: g.GetVersion(), profile: g.GetProfile(), level: g.GetFeatureLevel(), roleCertificate: g.GetRoleCertificate(),
		boot: g.GetBootId(), admission: g.GetAdmission(), reached: d.progress[id].reached,
	}
}

// Seen is what membership knows of another node.
func (d *Discovery) Seen(id raft.ServerID) (member.Seen, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p, ok := d.progress[string(id)]
	return member.Seen{Applied: p.applied, Version: p.version, FeatureLevel: p.level, RoleCertificate: p.roleCertificate, Age: time.Since(p.at)}, ok
}

// ExchangeInterval is how often nodes tell each other how far they have got.
const ExchangeInterval = time.Second

// maxGreetings is how many may be under way: each is over after helloTimeout.
const maxGreetings = 256

// Exchange says hello to every other member over and over: it carries addresses
// that changed, applied indexes for the promotion of replicas, versions, and gates, for which others may wait: see GreetSoon.
func (d *Discovery) Exchange(ctx context.Context) error {
	var greetings errgroup.Group // one that waits for a dead node keeps up no other
	greetings.SetLimit(maxGreetings)
	defer func() { _ = greetings.Wait() }() // they return no errors
	for retry.SleepOrWake(ctx, timeralign.In(d.GreetEvery), d.GreetDue) == nil {
		if d.Suspended() {
			continue // its peers would learn this address for the ID
		}
		configuration, _ := d.machine.Configuration()
		for _, server := range configuration.Servers {
			if string(server.ID) != d.cfg.NodeID {
				greetings.TryGo(func() error { d.exchangeWith(ctx, string(server.ID)); return nil })
			}
		}
	}
	return nil
}

// GreetSoon has exchange say hello now.
func (d *Discovery) GreetSoon() {
	retry.Wake(d.GreetDue)
}

func (d *Discovery) exchangeWith(ctx context.Context, id string) {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	client, err := d.client(id)
	if err != nil {
		return
	}
	reply, err := client.Hello(ctx, d.cfg.MemberHello(), grpc.WaitForReady(true)) // it may have just started
	if err == nil {
		err = d.checkGeneration(reply)
	}
	defer d.diagnoseSilence(ctx, id, reply, err)
	if err != nil {
		return // unreachable, or it refuses us and says so in its own log
	}
	if d.checkReturned(reply) == nil {
		d.noteProgress(reply)
		d.noteReached(id)
	}
}

func (d *Discovery) noteReached(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p, known := d.progress[id]; known {
		p.reached = time.Now()
		d.progress[id] = p
	}
}

// CanLead waits until another node could take over leadership at once: it answers over the connection that raft offers it
// leadership on, which may still have to be made after it was started anew, and follows with all that is committed.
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

// OtherProfiles names the nodes that go by other timeouts: a leader that speaks as seldom as its own allow is taken for dead by
// those that wait for less. It is apart from Problems, since each node would say it of each other one.
func (d *Discovery) OtherProfiles() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var lines []string
	for _, id := range slices.Sorted(maps.Keys(d.progress)) {
		if theirs := d.progress[id].profile; theirs != "" && theirs != d.cfg.Profile {
			lines = append(lines, fmt.Sprintf("node %s has the profile %q, this one %q: give all nodes the same --profile", id, theirs, d.cfg.Profile))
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
	return len(d.progress)
}
