// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// ReportInterval is how often a node tells a group's spares that requests are waiting.
	ReportInterval = time.Second
	// queueReportTTL is how long such a report counts. It lasts until the next one is overdue.
	queueReportTTL = 3 * ReportInterval / 2
	// pollInterval is the least time between two polls of a node.
	pollInterval = 500 * time.Millisecond
	// pollTimeout limits each poll.
	pollTimeout = 3 * time.Second
	// silenceTime is how late the response to a poll may be before its node counts as silent.
	silenceTime = time.Second
)

// Cluster is what a spare's node knows without polling others.
type Cluster struct {
	// View has only Current, Model, Rollout and Enlisted.
	View
	// Instances are the records of all groups. The observer changes the slice.
	Instances []*pb.Instance
	// Primary is the node that serves the spare's group and renews its lease on time, or "".
	Primary string
}

// Observer builds a spare's View. It polls other nodes only while something is happening.
type Observer struct {
	NodeID string
	Group  string
	// Cluster returns what the node knows at the moment.
	Cluster func() Cluster
	// Answers reports whether a node is in contact with the cluster.
	Answers func(node string) bool
	// Canvass polls a node for the state of its instance.
	Canvass func(ctx context.Context, node string, req *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error)

	// queuedAt is when requests last waited, in Unix nanoseconds.
	queuedAt atomic.Int64

	// mu guards the fields below, and the peers' fields.
	mu sync.Mutex
	// peers are the nodes that are being polled, by ID.
	peers map[string]*peer
	view  View
}

// peer is what the polls of a node have shown about its instance.
type peer struct {
	// response is the latest, or nil if there has been none.
	response *peerpb.CanvassResponse
	// polling is set while a poll is in flight.
	polling bool
	// polledAt is when the latest poll began.
	polledAt time.Time
	// unansweredSince is when the first poll after the latest response began, or zero.
	unansweredSince time.Time
	// downSince is when its server was first seen to be down, or zero while it is up.
	downSince time.Time
}

// silent reports whether the node's response is overdue.
func (p *peer) silent(now time.Time) bool {
	return !p.unansweredSince.IsZero() && now.Sub(p.unansweredSince) >= silenceTime
}

// currentResponse returns the node's latest response, or nil if it is silent or has not responded.
func (p *peer) currentResponse(now time.Time) *peerpb.CanvassResponse {
	if p.silent(now) {
		return nil
	}
	return p.response
}

// NoteQueue records that requests of the group are waiting somewhere.
func (o *Observer) NoteQueue() { o.queuedAt.Store(time.Now().UnixNano()) }

// View returns the latest view.
func (o *Observer) View() View {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.view
}

// Run keeps the view current until ctx ends. self returns the spare's own status.
func (o *Observer) Run(ctx context.Context, self func() *pb.Spare) {
	var polls sync.WaitGroup
	defer polls.Wait()
	for {
		o.refresh(ctx, &polls, o.Cluster(), self())
		if err := retry.Sleep(ctx, tick/2); err != nil {
			return
		}
	}
}

// refresh builds a new view, and starts the polls that are due. Their responses go into later
// views.
func (o *Observer) refresh(ctx context.Context, polls *sync.WaitGroup, cluster Cluster, self *pb.Spare) {
	now := time.Now()
	view := cluster.View
	view.Queued = now.UnixNano()-o.queuedAt.Load() < int64(queueReportTTL)

	// Only the group's own instances matter, and the spares of any group.
	records := slices.DeleteFunc(cluster.Instances, func(record *pb.Instance) bool {
		return record.GetGroup() != o.Group && !isSpare(record)
	})
	groupIsServed := !view.Queued && cluster.Primary != ""
	calm := groupIsServed && atRest(self) && !slices.ContainsFunc(records, o.needsAttention)

	o.mu.Lock()
	defer o.mu.Unlock()
	previous := o.peers
	o.peers = map[string]*peer{}

	// While all is calm, the records are enough: every server is up, and no spare has a claim.
	if calm {
		for _, record := range records {
			if !isSpare(record) {
				view.Servers = append(view.Servers, Server{Node: record.GetNodeId()})
			}
		}
		o.view = view
		return
	}

	// Otherwise poll the nodes, and use what they have responded so far.
	for _, record := range records {
		polled := previous[record.GetNodeId()]
		if polled == nil {
			polled = &peer{}
		}
		o.peers[record.GetNodeId()] = polled
		o.pollIfDue(ctx, polls, record, polled, now)
		o.addToView(&view, record, polled, cluster.Primary, now)
	}
	o.view = view
}

// atRest reports whether a spare stands by, without a rival's claim and without a trial to run.
func atRest(self *pb.Spare) bool {
	return self.GetState() == StandingBy && self.GetRivalNeed() == noNeed && !self.GetTrialDue()
}

// needsAttention reports whether a record is a reason to poll: it is that of a spare that does not
// stand by, or of a server that cannot serve or is out of contact.
func (o *Observer) needsAttention(record *pb.Instance) bool {
	if isSpare(record) {
		return StateOf(record) != StandingBy
	}
	return !condition.Serves(record.GetState(), condition.Of(record)) || !o.Answers(record.GetNodeId())
}

// addToView adds what is known about one instance to a view. primary is Cluster.Primary. It needs
// mu.
func (o *Observer) addToView(view *View, record *pb.Instance, polled *peer, primary string, now time.Time) {
	node := record.GetNodeId()
	inGroup := record.GetGroup() == o.Group
	response := polled.currentResponse(now)

	// No decision is made until each spare has responded, or has had the time to.
	responsePending := response == nil && !polled.silent(now)
	if isSpare(record) && responsePending {
		view.Current = false
	}
	if inGroup {
		view.Running += int(response.GetRequestsRunning())
	}
	if node == o.NodeID {
		return
	}

	switch {
	case response.GetSpare() != nil:
		view.Spares = append(view.Spares, response.GetSpare())
	case inGroup && isSpare(record):
		// This spare has not responded. If its record says that it serves and the cluster still
		// hears from it, only the link to it is down, so it counts. Its real need is unknown, and
		// lostServer stands for any need that makes it serve.
		if StateOf(record) == Serving && o.seenByCluster(node, primary) {
			view.Spares = append(view.Spares, &pb.Spare{Group: o.Group, NodeId: node, State: Serving, Need: lostServer})
		}
	case inGroup:
		// A cold or sleeping standby is not a lost server: an election wakes it.
		if record.GetState() != pb.InstanceState_INSTANCE_STATE_WARM {
			view.Servers = append(view.Servers, o.serverState(record, polled, primary, now))
		}
	}
}

// seenByCluster reports whether a node is known to be alive although it may not respond to this
// one: it is the primary, or the group has a primary and the node is in contact with the cluster.
func (o *Observer) seenByCluster(node, primary string) bool {
	return node == primary || (primary != "" && o.Answers(node))
}

// serverState returns the state of one of the group's servers, and tracks since when it is down. It
// needs mu.
func (o *Observer) serverState(record *pb.Instance, polled *peer, primary string, now time.Time) Server {
	server := Server{Node: record.GetNodeId()}
	response := polled.currentResponse(now)
	state := record.GetState()
	code := condition.Of(record)
	if response != nil { // it is newer than the record
		state = response.GetState()
		code = condition.Code(response.GetCode())
	}

	// A silent node is unreachable only if the cluster misses it too. Otherwise the fault may be in
	// the link between it and this node.
	unreachable := polled.silent(now) && !o.seenByCluster(server.Node, primary)
	// The primary counts as up even while it reports no usable model.
	isLivePrimary := state == pb.InstanceState_INSTANCE_STATE_LIVE && server.Node == primary
	serves := condition.Serves(state, code) || isLivePrimary
	if serves && !unreachable {
		polled.downSince = time.Time{}
		return server
	}

	if polled.downSince.IsZero() {
		polled.downSince = now
		if unreachable {
			polled.downSince = polled.unansweredSince
		}
	}
	server.Down = max(time.Nanosecond, now.Sub(polled.downSince)) // 0 would mean that it serves

	// A node that restarts its server may have seen it go down earlier.
	server.Starting = response.GetStarting()
	server.Restarting = response.GetRestarting()
	if server.Restarting {
		server.Down = max(server.Down, fromMillis(response.GetDownMs()))
		server.LastStart = fromMillis(response.GetLastStartMs())
	}
	return server
}

// pollIfDue polls an instance's node in the background, unless a poll is in flight or too recent.
// It needs mu.
func (o *Observer) pollIfDue(
	ctx context.Context,
	polls *sync.WaitGroup,
	record *pb.Instance,
	polled *peer,
	now time.Time,
) {
	if polled.polling || now.Sub(polled.polledAt) < pollInterval {
		return
	}
	polled.polling = true
	polled.polledAt = now
	if polled.unansweredSince.IsZero() {
		polled.unansweredSince = now
	}

	polls.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, pollTimeout)
		defer cancel()
		response, err := o.Canvass(ctx, record.GetNodeId(), &peerpb.CanvassRequest{Group: record.GetGroup()})

		o.mu.Lock()
		defer o.mu.Unlock()
		polled.polling = false
		if err == nil {
			polled.response = response
			polled.unansweredSince = time.Time{}
		}
	})
}
