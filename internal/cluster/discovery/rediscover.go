// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
)

// maxSurveyInterval is the longest time between two searches for a member that does not respond.
const maxSurveyInterval = 4 * recheckInterval

// rediscover keeps a node with data in contact with its cluster until ctx ends. It announces the
// node's address at start, and searches while a leader or a member is missing, because any of them
// may have moved. No response of a peer makes it return.
func (d *Discovery) rediscover(ctx context.Context) error {
	d.setJoinProblem("")
	if _, err := d.search(ctx, yieldToClaims); err != nil {
		return err
	}
	schedule := searchSchedule{backoff: retry.Backoff{First: recheckInterval, Max: maxSurveyInterval}}
	for retry.Sleep(ctx, clock.InAligned(recheckInterval)) == nil {
		if err := d.searchIfDue(ctx, &schedule); err != nil {
			return err
		}
	}
	return nil
}

// searchSchedule is the state of rediscover between two checks.
type searchSchedule struct {
	// leaderlessChecks counts the checks in a row that found no leader.
	leaderlessChecks int
	// due is when the back-off allows the next search.
	due     time.Time
	backoff retry.Backoff
}

// eagerChecks is how many checks without a leader pass before the node warns, and before a spoke
// begins to back off.
const eagerChecks = 3

// searchIfDue checks whether the leader or a member is missing, and searches if that is due.
func (d *Discovery) searchIfDue(ctx context.Context, schedule *searchSchedule) error {
	schedule.leaderlessChecks++
	if _, leader := d.Leader(); leader != "" {
		schedule.leaderlessChecks = 0
		d.setJoinProblem("")
	}
	nodes := d.latestRoster()
	schedule.backoff.Jitter = nodes.star // so that its many nodes do not all search at once

	// Search for the leader while this node is suspended for a conflict, or from the second check
	// without one. The first means nothing, because an election takes less than one interval.
	if schedule.leaderlessChecks > 1 || d.conflict.Load() != nil {
		// Only a spoke backs off. A quorum needs the voters to find each other.
		backsOff := nodes.isSpoke() && schedule.leaderlessChecks > eagerChecks
		if backsOff && !time.Now().After(schedule.due) {
			return nil
		}
		schedule.due = time.Now().Add(schedule.backoff.Next())
		warn := schedule.leaderlessChecks == eagerChecks
		return d.searchForLeader(ctx, warn)
	}

	// Stop searching once all members respond and no node of another cluster is reported. Reset the
	// back-off, and close the connections of earlier searches.
	if !d.missesMember(nodes) && len(d.foreign.problems(d.cfg.Clock.Now())) == 0 {
		schedule.due = time.Time{}
		schedule.backoff.Reset()
		d.conns.startKeeping()
		return nil
	}

	// Search for the missing member. A node that follows a leader is the one that the cluster
	// relies on, so it ignores any other claim to its ID.
	if !time.Now().After(schedule.due) {
		return nil
	}
	// Half an interval less rounds the delay to the nearest check, instead of up to the next.
	schedule.due = time.Now().Add(schedule.backoff.Next() - recheckInterval/2)
	_, err := d.search(ctx, ignoreClaims)
	return err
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

// addressesToSkip returns the addresses that a survey need not ask: those of members that respond
// anyway. The join list, a star's voters and a few others are still asked, because they may know
// where the missing nodes are. They are the same few each time, so that connections are reused.
func (d *Discovery) addressesToSkip() (addresses []string) {
	known := d.identity.Addresses()
	nodes := d.roster()
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, address := range known {
		alwaysAsked := slices.Contains(d.cfg.Join, address) || (nodes.star && nodes.hasVoter(id))
		if d.reachedLately(nodes, id) && !alwaysAsked {
			addresses = append(addresses, address)
		}
	}
	slices.Sort(addresses)
	const stillAsked = 4 // all other nodes of a cluster of five
	return addresses[min(stillAsked, len(addresses)):]
}

// These are the values of search's argument yield.
const (
	yieldToClaims = true
	ignoreClaims  = false
)

// search runs a survey. A response may claim that this process must not use its node ID (see
// conflict). If yield is set, such a claim suspends this node, and its absence resumes it.
func (d *Discovery) search(ctx context.Context, yield bool) (*survey, error) {
	// Ask the endpoint that made the current claim first. While it repeats the claim, ask no other
	// node, because that node would start to use this process's address for the ID.
	if claim := d.conflict.Load(); claim != nil {
		resp := d.helloAt(ctx, claim.at)
		if d.conflictIn(resp) != nil {
			return &survey{}, nil
		}
	}

	// A search for claims asks every member, except in a star, which has too many.
	var skip []string
	if !yield || d.roster().star {
		skip = d.addressesToSkip()
	}
	result, err := d.runSurvey(ctx, skip...)
	if err != nil || !yield {
		return result, err
	}

	// Set or clear the conflict. A survey that no node has answered does not clear it, unless there
	// is no other member to ask.
	soleMember := len(d.raft.GetConfiguration().Configuration().Servers) == 1
	if result.conflict != nil || len(result.answers) > 0 || soleMember {
		d.setConflict(result.conflict)
	}
	return result, nil
}

// searchForLeader runs a search while this node knows no leader. If the others follow one, it sends
// that leader a Join to learn whether this node is still a member. A refusal becomes the join
// problem. warn is whether to log the result.
func (d *Discovery) searchForLeader(ctx context.Context, warn bool) error {
	result, err := d.search(ctx, yieldToClaims)
	if err != nil || d.conflict.Load() != nil {
		return err
	}

	why := ""
	if leader := d.leaderIn(result); leader != nil {
		_, err := d.askToJoin(ctx, leader.GetAddress())
		code := status.Code(err)
		refused := code == codes.AlreadyExists || code == codes.FailedPrecondition
		if refused && !isNotLeader(err) {
			why = remoteText(err)
		}
	}
	d.setJoinProblem(why)
	if warn {
		d.warnNoLeader(why)
	}
	return nil
}

// leaderIn returns the response of a leader that another node follows, or nil. A leader that has
// not responded itself does not count, because its address may have passed to another cluster.
func (d *Discovery) leaderIn(result *survey) *peerpb.HelloResponse {
	for _, answer := range result.answers {
		if answer.GetClusterId() == "" || answer.GetLeaderAddress() == "" || answer.GetLeaderId() == d.cfg.NodeID {
			continue
		}
		if leader, responded := result.answers[answer.GetLeaderId()]; responded {
			return leader
		}
	}
	return nil
}

// warnNoLeader logs that no leader is known, with the silent voters and the reason, if any.
func (d *Discovery) warnNoLeader(why string) {
	var more []any
	if silent := d.silentVoters(); len(silent) > 0 {
		more = append(more, "silent", silent)
	}
	if why != "" {
		more = append(more, "reason", why)
	}
	d.log.Warn("no leader is known", more...)
}

// silentVoters returns the other voters that have not responded to this node lately.
func (d *Discovery) silentVoters() []string {
	var silent []string
	configuration, _ := d.machine.Configuration()
	for _, server := range configuration.Servers {
		if server.Suffrage != raft.Voter || string(server.ID) == d.cfg.NodeID {
			continue
		}
		at, answered := d.transport.LastAnswered(server.ID)
		if !answered || d.cfg.Clock.Now().Sub(at) > 2*recheckInterval {
			silent = append(silent, string(server.ID))
		}
	}
	return silent
}
