// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/transport"
)

const (
	// handshakeEvery is how often a new connection to each member is tried.
	handshakeEvery = 5 * time.Second
	// handshakeRounds is how many of those rounds pass between two checks that involve a replica.
	// The replicas of a star do not check each other.
	handshakeRounds = 12
)

// handshakes has what the last new connections to the members have shown.
type handshakes struct {
	// rejected maps a raft.ServerID to the cause, a string.
	rejected sync.Map
	// checked maps a raft.ServerID to the value of changes when its last check began.
	checked sync.Map
	// changes counts the changes of this node's certificate.
	changes atomic.Int64
	// due wakes CheckHandshakes before its next round.
	due chan struct{}
}

// CertificateChanged shows this node's new certificate to the members at once.
func (d *Discovery) CertificateChanged() {
	d.handshakes.changes.Add(1)
	retry.Wake(d.handshakes.due)
	d.GreetSoon(allContacts)
}

// CheckHandshakes tries new connections to the members until ctx ends. Open connections outlive
// the certificates they were made with, so only a new one shows whether two nodes still trust each
// other. It also tells the member's revocation guard which certificate this node uses now.
func (d *Discovery) CheckHandshakes(ctx context.Context) error {
	// Start at a random round, so that the replicas do not all check one voter at once.
	round := rand.IntN(handshakeRounds) //nolint:gosec // not a secret
	for retry.SleepOrWake(ctx, clock.InAligned(handshakeEvery), d.handshakes.due) == nil {
		d.checkHandshakeRound(ctx, round)
		round++
	}
	return nil
}

// checkHandshakeRound checks the members that are due in a round, and waits for the results.
func (d *Discovery) checkHandshakeRound(ctx context.Context, round int) {
	nodes := d.roster()
	members := nodes.all()
	if nodes.isSpoke() {
		members = nodes.voters
	}
	var checks sync.WaitGroup
	for i, member := range members {
		id := raft.ServerID(member)

		// Check a member at once if it has not seen this node's current certificate, and in every
		// round while its handshake is rejected.
		changesAtLastCheck, _ := d.handshakes.checked.Load(id) // nil if it was never checked
		_, rejected := d.handshakes.rejected.Load(id)
		newCertificate := changesAtLastCheck != d.handshakes.changes.Load()

		// Otherwise only two voters check each other in every round.
		betweenVoters := nodes.isVoter && i < len(nodes.voters) // members lists the voters first
		inTurn := betweenVoters || (round+i)%handshakeRounds == 0
		if (newCertificate || rejected || inTurn) && !d.Suspended() {
			checks.Go(func() { d.checkHandshake(ctx, id) })
		}
	}
	checks.Wait()
}

// checkHandshake opens a new connection to a member, and records whether TLS was rejected.
func (d *Discovery) checkHandshake(ctx context.Context, id raft.ServerID) {
	ctx = transport.Outgoing(ctx, d.identity.ClusterID(), raft.ServerID(d.cfg.NodeID), id)
	ctx, cancel := context.WithTimeout(ctx, 2*helloTimeout)
	defer cancel()
	d.handshakes.checked.Store(id, d.handshakes.changes.Load())
	conn, err := d.DialMember(id)
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }()

	// In TLS 1.3, a client learns that it was rejected only when it reads a response.
	_, err = healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{})
	if err == nil {
		d.handshakes.rejected.Delete(id)
		return
	}
	cause := sockets.RejectedHandshake(err)
	if cause == "" {
		return // other errors say nothing about the certificates
	}
	if _, known := d.handshakes.rejected.Swap(id, cause); !known {
		d.log.Error("new TLS connections to a member fail: fix the certificates before any node restarts",
			"member", id,
			"error", cause)
	}
}

// handshakeProblems names each member that responds over open connections, but with which
// new ones fail. Status reports the members that do not respond elsewhere, with their cause.
func (d *Discovery) handshakeProblems() (problems []problem.Problem) {
	configuration, _ := d.machine.Configuration()
	for _, server := range configuration.Servers {
		if cause, ok := d.handshakes.rejected.Load(server.ID); ok && d.cfg.Answers(server.ID) {
			problems = append(problems, problem.New(problem.HandshakeFails, problem.Subject{Node: string(server.ID)},
				"new TLS connections to %s fail (%.512s), "+
					"so the next restart or network interruption separates the two nodes", server.ID, cause).
				Fix("fix their certificates and CA files first"))
		}
	}
	return problems
}
