// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/rig"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// recoveryFaults run only when they are named: a recovery leaps the term, which spoils the count of
// elections.
func recoveryFaults() []fault {
	return []fault{{
		kind:   "lose-quorum",
		family: "recovery",
		alone:  true,
		dark:   true,
		must:   true,
		exits:  refusedJoin,
		inject: loseQuorum,
		what: "a majority of the hosts dies, the survivors are recovered, " +
			"and the lost hosts come back with their old data",
	}}
}

// loseQuorum kills a majority so that some survivor has every acknowledged write. The run's checks
// then apply in full: any loss is the loss of something that a survivor had.
func loseQuorum(ctx context.Context, s *stage, d *draw) (broken, error) {
	hosts, leaderSurvives, interrupt := d.shuffled(s), d.IntN(2) == 0, d.IntN(3)
	survivors, lost := hosts[:len(hosts)/2], hosts[len(hosts)/2:]
	b := broken{what: fmt.Sprintf("%s are lost, %s recovered", names(lost), names(survivors))}
	var err error
	if leaderSurvives {
		err = s.loseFollowers(ctx, d, survivors, lost)
	} else {
		err = s.loseLeaderLast(ctx, survivors, lost)
	}
	if err != nil {
		return b, err
	}
	coordinator := survivors[len(survivors)-1]
	if interrupt > 0 {
		b.what += " at the second attempt"
		early, cancel := context.WithTimeout(ctx, time.Duration(d.Float64()*float64(4*d.lease)))
		_ = s.recoverAt(early, coordinator) // it may have finished
		cancel()
	}
	if interrupt > 1 {
		b.what += ", after a crash"
		h := survivors[d.IntN(len(survivors))]
		if err := errors.Join(s.kill(true, false, h), s.startNode(h)); err != nil {
			return b, err
		}
	}
	err = s.until(ctx, func(ctx context.Context) error { return s.recoverUnlessDone(ctx, coordinator, survivors) })
	if err != nil {
		return b, fmt.Errorf("recover: %s", err.Error()) // no cause excuses it
	}
	return b, s.bringBack(ctx, d, lost)
}

// loseFollowers keeps the leader, and lets any other survivor fall behind.
func (s *stage) loseFollowers(ctx context.Context, d *draw, survivors, lost []*rig.Host) error {
	if err := s.lead(ctx, survivors[0]); err != nil {
		return err
	}
	behind, others := s.sides(survivors[1:])
	if err := errors.Join(s.both(behind, others, rig.Policy{Cut: true}), retry.Sleep(ctx, d.lease/4)); err != nil {
		return err
	}
	if s.leader(ctx) != survivors[0] {
		return fmt.Errorf("%w: leadership has moved", errNobody)
	}
	return errors.Join(s.kill(true, true, lost...), s.both(behind, others, rig.Policy{}))
}

// loseLeaderLast leaves a bare quorum first, in which no commit can do without the survivors.
func (s *stage) loseLeaderLast(ctx context.Context, survivors, lost []*rig.Host) error {
	if err := s.lead(ctx, lost[0]); err != nil {
		return err
	}
	if err := s.kill(true, true, lost[1:]...); err != nil {
		return err
	}
	// Any write.
	if err := s.until(ctx, func(ctx context.Context) error { return s.neverHold(ctx, s.groups[0]) }); err != nil {
		return fmt.Errorf("write to %s and %s: %w", lost[0].NodeID(), names(survivors), err)
	}
	return s.kill(true, true, lost[0])
}

// until repeats a step until it succeeds, and returns its last error after wholeTimeout.
func (s *stage) until(ctx context.Context, step func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, wholeTimeout)
	defer cancel()
	for {
		err := step(ctx)
		if err == nil || retry.Sleep(ctx, 5*lookEvery) != nil {
			return err
		}
	}
}

// recoverUnlessDone is the operator's second attempt, once all survivors are up.
func (s *stage) recoverUnlessDone(ctx context.Context, at *rig.Host, survivors []*rig.Host) error {
	done := true
	for _, h := range survivors {
		st, err := s.status(ctx, h, false)
		if err != nil {
			return err
		}
		done = done && st.GetLeaderId() != "" && len(st.GetMembers()) == len(survivors)
	}
	if done {
		return nil
	}
	return s.recoverAt(ctx, at)
}

// recoverAt does what hactl recover --yes does, as soon as it is not refused.
func (s *stage) recoverAt(ctx context.Context, h *rig.Host) error {
	conn, err := s.conn(h.GRPC())
	if err != nil {
		return err
	}
	service := pb.NewRecoveryServiceClient(conn)
	for {
		resp, err := service.PlanRecovery(ctx, &pb.PlanRecoveryRequest{})
		if err != nil {
			return err
		}
		if strings.Contains(resp.GetPlan().GetRefusal(), "still hears from leader") &&
			retry.Sleep(ctx, 5*lookEvery) == nil {
			continue
		}
		req := &pb.RecoverRequest{}
		for _, survivor := range resp.GetPlan().GetSurvivors() {
			req.Survivors = append(req.Survivors, survivor.GetNodeId())
		}
		_, err = service.Recover(ctx, req)
		return err
	}
}

// bringBack starts the lost hosts together with their old data. They must suspend themselves and
// keep running. They then rejoin as they were told to.
func (s *stage) bringBack(ctx context.Context, d *draw, lost []*rig.Host) error {
	for _, h := range lost {
		if err := s.startHost(h); err != nil {
			return err
		}
	}
	if err := retry.Sleep(ctx, 3*d.lease); err != nil { // long enough to elect a leader and grant a lease
		return err
	}
	var errs []error
	for _, h := range lost {
		err := s.until(ctx, func(ctx context.Context) error {
			st, err := s.status(ctx, h, false)
			if err == nil &&
				!slices.ContainsFunc(st.GetProblems(), func(p string) bool {
					return strings.Contains(p, "recovered without this node")
				}) {
				return fmt.Errorf("its problems are %q", st.GetProblems())
			}
			return err
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("%s does not say that it was removed: %s", h.NodeID(), err.Error()))
		}
	}
	for _, h := range lost {
		errs = append(errs, s.replace(ctx, h))
	}
	return errors.Join(errs...)
}
