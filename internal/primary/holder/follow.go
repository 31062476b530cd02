// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// evStateRead carries what the local state says about the group. The loop does not read the state
// itself. A read may have to wait for an entry that is being applied, for as long as a disk hangs,
// and a lease must be able to end meanwhile.
type evStateRead struct {
	// at is an instant before the read.
	at clock.Instant
	// group is nil if the group does not exist.
	group *pb.Group
	// own is the record of this node's instance, or nil if there is none.
	own *pb.Instance
	// rollout is the group's newest rollout, or nil if it has had none.
	rollout *pb.Rollout
}

// apply stores what was read, and handles the group's record if it has changed.
func (e evStateRead) apply(m *machine, now clock.Instant) {
	m.rollout = e.rollout
	unchanged := m.record != nil &&
		m.record.GetRevision() == e.group.GetRevision() &&
		m.record.GetEpoch() == e.group.GetEpoch()
	if e.group != nil && !unchanged {
		evRecord{group: e.group}.apply(m, now)
	}
}

// followState sends the local state to the loop on every change of the group, and at least once in
// checkEvery, until ctx ends.
func (l *loop) followState(ctx context.Context) {
	for {
		changed := l.cfg.State.ChangedIn(l.cfg.Group)
		if !l.send(ctx, l.readState()) {
			return
		}
		if retry.SleepOrWake(ctx, clock.InAligned(checkEvery), changed) != nil {
			return
		}
	}
}

// readState reads what the machine needs of the local state. It may block.
func (h *Holder) readState() evStateRead {
	read := evStateRead{at: h.cfg.Clock.Now()}
	// Read the rollout first: the entry that ends it also sets the group's desired model.
	read.rollout, _ = h.cfg.State.Rollout(h.cfg.Group)
	read.group, _ = h.cfg.State.Group(h.cfg.Group)
	for _, record := range h.cfg.State.Instances(h.cfg.Group) {
		if record.GetNodeId() == h.cfg.NodeID {
			read.own = record
		}
	}
	return read
}

// watchInstance sends the instance's status to the loop until ctx ends. After three failed watches
// in a row, it reports the instance as down.
func (l *loop) watchInstance(ctx context.Context) {
	for tries := 0; ctx.Err() == nil; tries++ {
		err := l.cfg.Instance.Watch(ctx, func(status Status) {
			tries = 0 // a watch that delivers a status ends the run of failures
			l.send(ctx, evStatus{status: status})
		})
		if ctx.Err() != nil {
			return
		}
		l.log.Warn("the instance's status watch stopped", "error", err)
		if tries >= 2 {
			l.send(ctx, evStatus{
				status: Status{
					State:  pb.InstanceState_INSTANCE_STATE_DOWN,
					Reason: input.RecordText("cannot watch the instance: " + hastate.Reason(err)),
				},
			})
		}
		if retry.Sleep(ctx, retry.Delay(tries, firstRetry, lastRetry)) != nil {
			return
		}
	}
}

// keepInfo fetches the instance's description each time that it has come up, until ctx ends.
func (l *loop) keepInfo(ctx context.Context) {
	wasUp := false
	var disconnects uint64
	fetched := false
	tries := 0
	for ctx.Err() == nil {
		snap, changed := l.watchSnapshot()
		up := snap.Known && snap.Status.State != pb.InstanceState_INSTANCE_STATE_DOWN
		if up && (!wasUp || snap.Status.Disconnects != disconnects) {
			// This may be a new process, with other capabilities.
			fetched = false
			tries = 0
		}
		wasUp = up
		disconnects = snap.Status.Disconnects

		if up && !fetched {
			fetched = l.fetchInfo(ctx)
			if !fetched {
				if retry.Sleep(ctx, retry.Delay(tries, firstRetry, lastRetry)) != nil {
					return
				}
				tries++
				continue
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// fetchInfo sends the instance's description to the loop, and reports whether it could.
func (l *loop) fetchInfo(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	info, err := l.cfg.Instance.Info(ctx)
	if err != nil {
		l.log.Debug("cannot get the instance's description", "error", err)
		return false
	}
	return l.send(ctx, evInfo{info: info})
}
