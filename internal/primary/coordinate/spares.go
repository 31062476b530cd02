// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// spareRecordTimeout is how long the record of a spare that serves may take to show that.
const spareRecordTimeout = 10 * time.Second

// warmWithSpares is warm, but starts a spare if the move names one, or if no other instance can
// take over.
func (c *Coordinator) warmWithSpares(
	ctx context.Context,
	g *pb.Group,
	m move,
) (ranked []election.Candidate, given consent, err error) {
	var spares []string
	for _, record := range spare.InOrderOfUse(c.cfg.State.Instances(g.GetName())) {
		node := record.GetNodeId()
		if m.reservesSpare && node != g.GetHolder() && (m.to == "" || m.to == node) {
			spares = append(spares, node)
		}
	}

	if !slices.Contains(spares, m.to) {
		ranked, given, err = c.warm(ctx, g, m.to)
		if err == nil {
			return ranked, given, nil
		}
	}
	for _, node := range spares {
		if ctx.Err() != nil {
			return nil, consent{}, ctx.Err()
		}
		err = c.summon(ctx, g.GetName(), node)
		if err == nil {
			return c.warm(ctx, g, m.to)
		}
	}
	return nil, consent{}, err
}

// summon starts a spare, and waits until the gates can know that it serves.
func (c *Coordinator) summon(ctx context.Context, group, node string) error {
	if err := c.reserver(group, node).Summon(ctx); err != nil {
		return fmt.Errorf("%w: the spare %s cannot take over group %q, nothing was changed: %s",
			hastate.ErrPrecondition, node, group, hastate.Reason(err))
	}
	retry.PollFor(ctx, spareRecordTimeout, firstRetry, func() bool {
		return slices.ContainsFunc(c.cfg.State.Instances(group), func(record *pb.Instance) bool {
			return record.GetNodeId() == node && !spare.Rests(record)
		})
	})
	return nil
}

// moveReservation follows an operator's switchover. A spare that has become the primary stays for
// the operator's work, and one that has been the primary may leave.
func (c *Coordinator) moveReservation(ctx context.Context, group, from, to string) {
	for _, record := range spare.InOrderOfUse(c.cfg.State.Instances(group)) {
		switch record.GetNodeId() {
		case from:
			c.reserver(group, from).Release(ctx)
		case to:
			if _, err := c.reserver(group, to)(ctx, spare.SwitchoverStay); err != nil {
				c.log.Warn("cannot reserve the spare, so it may leave early", "group", group, "peer", to, "error", err)
			}
		}
	}
}

func (c *Coordinator) reserver(group, node string) spare.Reserver {
	return func(ctx context.Context, length time.Duration) (*pb.Spare, error) {
		ctx, cancel := context.WithTimeout(ctx, c.lead()+probeTime)
		defer cancel()
		request := &peerpb.CanvassRequest{Group: group, ReserveSpareMs: new(uint32(length.Milliseconds()))}
		response, err := c.cfg.Peers.Canvass(ctx, node, request)
		return response.GetSpare(), err
	}
}
