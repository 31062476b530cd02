// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// ReportInterval is how often a node tells a group's spares that requests are waiting.
	ReportInterval = time.Second
	// pollInterval is the least time between two polls of a node, and pollTimeout the limit of
	// each.
	pollInterval, pollTimeout = 500 * time.Millisecond, 3 * time.Second
	// silenceTime is how late the response to a poll may be, before its node counts as silent.
	silenceTime = time.Second
)

// Cluster is what a spare's node knows without asking.
type Cluster struct {
	// View has only Current, Model and Rollout.
	View
	// Instances are the records of all groups.
	Instances []*pb.Instance
	// Primary is the node that serves the spare's group and renews its lease on time, or "".
	Primary string
}

// Observer builds a spare's View. It polls other nodes only while something is happening.
type Observer struct {
	NodeID  string
	Group   string
	Cluster func() Cluster
	// Answers reports whether a node is in contact with the cluster.
	Answers func(node string) bool
	Canvass func(ctx context.Context, node string, req *pb.CanvassRequest) (*pb.CanvassResponse, error)

	// queuedAt is when requests last waited, in Unix nanoseconds.
	queuedAt atomic.Int64

	mu    sync.Mutex // guards all below, and what is in them
	polls map[string]*poll
	view  View
}

// poll is what is known of another node's instance.
type poll struct {
	response *pb.CanvassResponse
	running  bool
	// began is that of the last poll, unanswered that of the first without a response, and down
	// when the server was first seen so.
	began, unanswered, down time.Time
}

// NoteQueue records that requests of the group are waiting somewhere.
func (o *Observer) NoteQueue() { o.queuedAt.Store(time.Now().UnixNano()) }

// View returns the latest one.
func (o *Observer) View() View {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.view
}

// Run keeps the view current until ctx ends. self returns the spare's own status.
func (o *Observer) Run(ctx context.Context, self func() *pb.Spare) {
	var polling sync.WaitGroup
	defer polling.Wait()
	for ok := true; ok; ok = retry.Sleep(ctx, tick/2) == nil {
		o.refresh(ctx, &polling, o.Cluster(), self())
	}
}

func (o *Observer) refresh(ctx context.Context, polling *sync.WaitGroup, c Cluster, self *pb.Spare) {
	now := time.Now()
	v := c.View
	v.Queued = now.UnixNano()-o.queuedAt.Load() < int64(3*ReportInterval/2)
	records := slices.DeleteFunc(c.Instances, func(in *pb.Instance) bool { return in.GetGroup() != o.Group && !Is(in) })
	calm := !v.Queued &&
		c.Primary != "" &&
		self.GetState() == StandingBy &&
		self.GetRivalNeed() == noNeed &&
		!self.GetTrialDue() &&
		!slices.ContainsFunc(records, func(in *pb.Instance) bool {
			if Is(in) {
				return StateOf(in) != StandingBy
			}
			return in.GetState() != pb.InstanceState_INSTANCE_STATE_READY || !o.Answers(in.GetNodeId())
		})
	o.mu.Lock()
	defer o.mu.Unlock()
	known := o.polls
	o.polls = map[string]*poll{}
	for _, in := range records {
		node := in.GetNodeId()
		own := in.GetGroup() == o.Group
		if calm {
			if !Is(in) {
				v.Servers = append(v.Servers, Server{Node: node})
			}
			continue
		}
		p := known[node]
		if p == nil {
			p = &poll{}
		}
		o.polls[node] = p
		o.poll(ctx, polling, in, p, now)
		r := p.response
		silent := !p.unanswered.IsZero() && now.Sub(p.unanswered) >= silenceTime
		if silent {
			r = nil
		} else if r == nil && Is(in) {
			v.Current = false // the other spares must have their say first
		}
		if own {
			v.Running += int(r.GetRequestsRunning())
		}
		switch {
		case node == o.NodeID:
		case r.GetSpare() != nil:
			v.Spares = append(v.Spares, r.GetSpare())
		case Is(in) && own && StateOf(in) == Serving && (node == c.Primary || c.Primary != "" && o.Answers(node)):
			// Only the link to it is down.
			v.Spares = append(v.Spares, &pb.Spare{Group: o.Group, NodeId: node, State: Serving, Need: lostServer})
		case own && !Is(in) && in.GetState() != pb.InstanceState_INSTANCE_STATE_WARM: // elections wake a cold standby
			v.Servers = append(v.Servers, o.judge(in, p, r, silent, c.Primary, now))
		}
	}
	o.view = v
}

// judge returns the state of a server. r is nil if its node has not responded.
func (o *Observer) judge(
	in *pb.Instance,
	p *poll,
	r *pb.CanvassResponse,
	silent bool,
	primary string,
	now time.Time,
) Server {
	s := Server{Node: in.GetNodeId()}
	state := in.GetState()
	if r != nil {
		state = r.GetState()
	}
	// If only this node misses it, the fault may be in the link between them.
	missed := silent && s.Node != primary && (primary == "" || !o.Answers(s.Node))
	if !missed &&
		(state == pb.InstanceState_INSTANCE_STATE_READY ||
			state == pb.InstanceState_INSTANCE_STATE_LIVE && s.Node == primary) {
		p.down = time.Time{}
		return s
	}
	if p.down.IsZero() {
		p.down = now
		if missed {
			p.down = p.unanswered
		}
	}
	s.Down = max(1, now.Sub(p.down))
	s.Restarting = r.GetRestarting()
	if s.Restarting { //nolint:gosec // durations
		s.Down = max(s.Down, time.Duration(r.GetDownMs())*time.Millisecond)
		s.LastStart = time.Duration(r.GetLastStartMs()) * time.Millisecond
	}
	return s
}

// poll asks an instance's node if that is due. It needs mu.
func (o *Observer) poll(ctx context.Context, polling *sync.WaitGroup, in *pb.Instance, p *poll, now time.Time) {
	if p.running || now.Sub(p.began) < pollInterval {
		return
	}
	p.running = true
	p.began = now
	if p.unanswered.IsZero() {
		p.unanswered = now
	}
	polling.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, pollTimeout)
		defer cancel()
		r, err := o.Canvass(ctx, in.GetNodeId(), &pb.CanvassRequest{Group: in.GetGroup()})
		o.mu.Lock()
		defer o.mu.Unlock()
		p.running = false
		if err == nil {
			p.response = r
			p.unanswered = time.Time{}
		}
	})
}
