// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// fillerGroup has the sessions that fill the disks. The load does not use it.
	fillerGroup = "filler"
	fillerBytes = 50_000
	// fillerBatch is how many of them one call writes.
	fillerBatch = 8
	// maxFillers would take twice a host's disk.
	maxFillers = 8000
	// fillerTimeout bounds one call.
	fillerTimeout = 10 * time.Second
	// spaceTimeout bounds the wait until writes are accepted again.
	spaceTimeout = time.Minute
)

func fullDiskFaults() []fault {
	return []fault{{
		kind:   "disk-full-all",
		family: "disk",
		weight: 1,
		root:   true,
		alone:  true,
		must:   true,
		what: "sessions, another program or both fill the disks of all voters: no primary moves, " +
			"the log takes renewals and deletes, and writes resume",
		inject: diskFullAll,
	}}
}

// diskFullAll does not wrap the errors of calls. Without a leader, they would pass for legitimate.
func diskFullAll(ctx context.Context, s *stage, d *draw) (broken, error) {
	const sessionsAlone, programAlone, both = 0, 1, 2
	cause := d.IntN(both + 1)
	b := broken{
		what:   "the disks of all voters are full of " + []string{"sessions", "other files", "both"}[cause],
		spared: s.groups,
	}
	sessions := s.client.Sessions(fillerGroup)

	// Fill the disks, and keep them full for longer than a primary may be missing.
	var written int
	var errs []error
	if cause != programAlone {
		var err error
		written, err = writeUntilRefused(ctx, sessions)
		errs = append(errs, err)
	}
	if cause != sessionsAlone {
		for _, h := range s.members {
			errs = append(errs, h.Fill())
		}
	}
	_ = retry.Sleep(ctx, (darkLeases+1)*d.lease) // the calls below report the end of ctx
	errs = append(errs, s.checkRenewals(ctx, d.lease), deleteFillers(ctx, sessions, written))

	// Only the other program's files need an operator.
	for _, h := range s.members {
		errs = append(errs, h.Free())
	}
	if err := errors.Join(errs...); err != nil {
		return b, cmp.Or(ctx.Err(), err)
	}
	err := awaitSpace(ctx, sessions)
	return b, cmp.Or(ctx.Err(), err)
}

func putFiller(number int) *pb.SessionOp {
	session := &pb.Session{Id: strconv.Itoa(number), Value: make([]byte, fillerBytes)}
	return &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: session}}}
}

func deleteFiller(number int) *pb.SessionOp {
	return &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Id: strconv.Itoa(number)}}}
}

// changeFillers applies an operation to the batch of fillers that begins with first.
func changeFillers(ctx context.Context, sessions *client.Sessions, first int, op func(int) *pb.SessionOp) error {
	ctx, cancel := context.WithTimeout(ctx, fillerTimeout)
	defer cancel()
	var ops []*pb.SessionOp
	for i := range fillerBatch {
		ops = append(ops, op(first+i))
	}
	_, err := sessions.Batch(ctx, ops...)
	return err
}

// writeUntilRefused returns how many fillers may exist.
func writeUntilRefused(ctx context.Context, sessions *client.Sessions) (int, error) {
	for first := 0; first < maxFillers; first += fillerBatch {
		err := changeFillers(ctx, sessions, first, putFiller)
		// The outcome of a write that the client had to send again is unknown, with this cause.
		if err != nil && strings.Contains(err.Error(), hastate.LimitStoreBytes) {
			return first + fillerBatch, nil
		}
		if err != nil {
			return first + fillerBatch, errors.New("a write was not refused in time: " + err.Error())
		}
	}
	return maxFillers, errors.New("the cluster accepts more data than its disks hold")
}

// deleteFillers deletes at least one batch, to see that deletes work.
func deleteFillers(ctx context.Context, sessions *client.Sessions, count int) error {
	for first := 0; first < max(count, 1); first += fillerBatch {
		if err := changeFillers(ctx, sessions, first, deleteFiller); err != nil {
			return errors.New("sessions cannot be deleted: " + err.Error())
		}
	}
	return nil
}

// checkRenewals checks that the log still takes renewals. Failsafe renewals would keep a primary
// without it, but nothing could replace a lost one.
func (s *stage) checkRenewals(ctx context.Context, lease time.Duration) error {
	before, _, errBefore := s.records(ctx)
	_ = retry.Sleep(ctx, 2*lease) // the next call reports the end of ctx
	after, _, errAfter := s.records(ctx)
	if err := errors.Join(errBefore, errAfter); err != nil {
		return errors.New("the leases cannot be read: " + err.Error())
	}
	for _, group := range s.groups {
		if after[group].GetLastRenew() <= before[group].GetLastRenew() {
			return fmt.Errorf("the log has no renewal of the lease of group %s for %v", group, 2*lease)
		}
	}
	return nil
}

func awaitSpace(ctx context.Context, sessions *client.Sessions) (err error) {
	retry.PollFor(ctx, spaceTimeout, 100*time.Millisecond, func() bool {
		err = changeFillers(ctx, sessions, 0, putFiller)
		return err == nil
	})
	if err != nil {
		return errors.New("the space has not returned: " + err.Error())
	}
	return deleteFillers(ctx, sessions, fillerBatch)
}
