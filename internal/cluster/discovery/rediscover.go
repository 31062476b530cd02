// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/timeralign"
)

// maxSurveyInterval is the longest time between two searches for a member that does not respond.
const maxSurveyInterval = 4 * recheckInterval

// conflict is a claim that this process must not act under its node ID: another process has the
// ID, or the data directory is older than what the node has acknowledged.
type conflict struct {
	// at is the endpoint that made the claim.
	at     endpoint
	reason string
}

// Suspension says why this node takes no part in Raft, empty if it does. A node with data does
// not exit over a conflict, since the claim may be wrong or pass. It must not vote either.
func (d *Discovery) Suspension() string {
	if d.cfg.Generation.Removed() {
		return "suspended, with its data kept: " + removedAdvice
	}
	return d.Conflict()
}

// Conflict is Suspension for a conflict over this node's ID alone.
func (d *Discovery) Conflict() string {
	if claim := d.conflict.Load(); claim != nil {
		return fmt.Sprintf("suspended, with its data kept, for as long as %s reports: %s", claim.at, claim.reason)
	}
	return ""
}

func (d *Discovery) setConflict(claim *conflict) {
	switch before := d.conflict.Swap(claim); {
	case claim != nil && before == nil:
		d.log.Error("node ID conflict: this node stops voting and serving until it is resolved, and keeps its data",
			"reported_by", claim.at.String(),
			"reason", claim.reason)
	case claim == nil && before != nil:
		d.log.Info("node ID conflict resolved: this node resumes voting and serving")
	}
}

// rediscover keeps a node with data in contact with its cluster until ctx ends. It announces the
// node's address at start, and searches while a leader or a member is missing:
// any of them may have moved. Nothing that a peer responds makes it return.
func (d *Discovery) rediscover(ctx context.Context) error {
	d.setJoinProblem("")
	if _, err := d.search(ctx, true); err != nil {
		return err
	}
	var due time.Time
	backoff := retry.Backoff{First: recheckInterval, Max: maxSurveyInterval}
	alone := 0
	for retry.Sleep(ctx, timeralign.In(recheckInterval)) == nil {
		alone++
		if _, leader := d.Leader(); leader != "" {
			alone = 0
			d.setJoinProblem("")
		}
		nodes := d.rosterOf(d.raft.GetConfiguration().Configuration())
		backoff.Jitter = nodes.star // a few nodes make no burst
		var err error
		switch leaderless := alone > 1 || d.conflict.Load() != nil; { // an election takes less than one interval
		case !leaderless && !d.missesMember(nodes) && len(d.foreign.problems(d.cfg.Clock.Now())) == 0:
			due = time.Time{}
			backoff.Reset()
			d.conns.reset(true)
		case leaderless && (!nodes.isSpoke() || alone <= 3 || time.Now().After(due)):
			// A quorum needs the voters to find each other.
			due = time.Now().Add(backoff.Next())
			err = d.searchForLeader(ctx, alone == 3)
		case !leaderless && time.Now().After(due):
			due = time.Now().Add(backoff.Next() - recheckInterval/2)
			// A node that follows a leader is the one that the cluster counts on, whoever else has
			// its ID.
			_, err = d.search(ctx, false)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// missesMember reports whether a member that this node greets has not responded lately.
func (d *Discovery) missesMember(nodes roster) bool {
	ids := nodes.voters
	if !nodes.isSpoke() {
		ids = nodes.all()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.ContainsFunc(ids, func(id string) bool { return !d.reachedLately(nodes, id) })
}

// addressesToSkip returns the addresses of the members that respond, except for a star's voters and a
// few, who may know where the others are. They are the same few each time, so that their
// connections are reused.
func (d *Discovery) addressesToSkip() (addresses []string) {
	known := d.identity.Addresses()
	nodes := d.roster()
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, address := range known {
		if d.reachedLately(nodes, id) &&
			!slices.Contains(d.cfg.Join, address) &&
			(!nodes.star || !slices.Contains(nodes.voters, id)) {
			addresses = append(addresses, address)
		}
	}
	slices.Sort(addresses)
	const sample = 4 // all other nodes of a cluster of five
	return addresses[min(sample, len(addresses)):]
}

// search runs a survey and, if yield is set, suspends or resumes this node by its result.
func (d *Discovery) search(ctx context.Context, yield bool) (*survey, error) {
	before := d.conflict.Load()
	// While the claim stands no other node is asked: it would learn this address for the ID.
	if before != nil && d.conflictIn(d.helloAt(ctx, before.at)) != nil {
		return &survey{}, nil
	}
	var skip []string
	if !yield || d.roster().star {
		skip = d.addressesToSkip()
	}
	result, err := d.runSurvey(ctx, skip...)
	// Silence resolves no conflict, unless there is no other member to ask.
	sole := len(d.raft.GetConfiguration().Configuration().Servers) == 1
	if err == nil && yield && (result.conflict != nil || len(result.answers) > 0 || sole) {
		d.setConflict(result.conflict)
	}
	return result, err
}

// searchForLeader is for a node without a leader. It asks the leader that the others follow
// whether this node is a member, and reports a refusal as a problem.
func (d *Discovery) searchForLeader(ctx context.Context, log bool) error {
	result, err := d.search(ctx, true)
	if err != nil || d.conflict.Load() != nil {
		return err
	}
	why := ""
	for _, answer := range result.answers {
		if answer.GetClusterId() == "" || answer.GetLeaderAddress() == "" || answer.GetLeaderId() == d.cfg.NodeID {
			continue
		}
		// The leader's address may have passed to another cluster, unless the leader has just
		// responded.
		leader, responded := result.answers[answer.GetLeaderId()]
		if !responded {
			continue
		}
		_, err := d.askToJoin(ctx, leader.GetAddress())
		code := status.Code(err)
		if (code == codes.AlreadyExists || code == codes.FailedPrecondition) && !isNotLeader(err) {
			why = remoteText(err)
		}
		break
	}
	d.setJoinProblem(why)
	if log {
		d.warnNoLeader(why)
	}
	return nil
}
