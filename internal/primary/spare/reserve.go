// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// ReserveTime is the length of a reservation that its owner keeps renewing.
	ReserveTime = time.Minute
	// SwitchoverStay is how long a spare is reserved after an operator has made it the primary.
	SwitchoverStay = 15 * time.Minute
	// MaxReserveTime limits a reservation.
	MaxReserveTime = time.Hour
	// obstacleTimeout is how long Summon waits for a spare that neither starts nor has failed.
	obstacleTimeout = 10 * time.Second
)

// Reserve has the spare serve for a planned change, from now until length has passed. It replaces
// any earlier reservation. A new one gives a failed spare another try at once.
func (c *Controller) Reserve(length time.Duration) *pb.Spare {
	c.mu.Lock()
	isNew := length > 0 && !time.Now().Before(c.reservedUntil)
	if isNew && c.starts.Failure != "" {
		c.starts = starts{
			Digest:      c.starts.Digest,
			WakeFailure: c.starts.WakeFailure,
			Began:       c.starts.Began,
			TrialDue:    true,
		}
	}
	c.reservedUntil = time.Now().Add(min(length, MaxReserveTime))
	c.publish()
	c.mu.Unlock()
	return c.Status()
}

// Reserver calls Controller.Reserve on a spare's node. It must limit the time of that call.
type Reserver func(ctx context.Context, length time.Duration) (*pb.Spare, error)

// Release ends the reservation, even if ctx has ended.
func (reserve Reserver) Release(ctx context.Context) {
	_, _ = reserve(context.WithoutCancel(ctx), 0) // if this fails, the reservation expires
}

// Summon waits until the spare serves, and leaves it reserved for ReserveTime. After an error, it
// is not reserved.
func (reserve Reserver) Summon(ctx context.Context) error {
	// Another group's spare may have to drain first.
	ctx, cancel := context.WithTimeout(ctx, DrainTime+adapter.DefaultLoadTimeout)
	defer cancel()
	err := reserve.awaitService(ctx)
	if err != nil {
		reserve.Release(ctx)
	}
	return err
}

func (reserve Reserver) awaitService(ctx context.Context) error {
	lastProgress := time.Now()
	for {
		status, err := reserve(ctx, ReserveTime)
		switch {
		case err != nil:
		case !status.GetReserved():
			return errors.New("the nodes are too old to start a spare for a planned change: upgrade them")
		case status.GetFailure() != "":
			return fmt.Errorf("it has failed: %s", status.GetFailure())
		case status.GetState() == Serving && status.GetNeed() >= planned:
			return nil
		case servesOrWill(status):
			lastProgress = time.Now()
		case status.GetRivalNeed() >= planned:
			err = errors.New("another group needs its GPU")
		default:
			err = fmt.Errorf("it is %s: %s", status.GetState(), status.GetReason())
		}
		if err != nil && time.Since(lastProgress) > obstacleTimeout {
			return err
		}
		if err := retry.Sleep(ctx, tick); err != nil {
			return fmt.Errorf("it is still starting: %w", err)
		}
	}
}

// InOrderOfUse returns the spares among a group's instances, with the best for a planned change
// first.
func InOrderOfUse(records []*pb.Instance) []*pb.Instance {
	spares := slices.DeleteFunc(slices.Clone(records), func(record *pb.Instance) bool { return !isSpare(record) })
	slices.SortFunc(spares, func(a, b *pb.Instance) int {
		return cmp.Or(
			compareBools(Rests(a), Rests(b)),
			compareBools(Covers(StateOf(b)), Covers(StateOf(a))),
			cmp.Compare(a.GetNodeId(), b.GetNodeId()),
		)
	})
	return spares
}
