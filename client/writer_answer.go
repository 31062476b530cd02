// SPDX-License-Identifier: Apache-2.0

package client

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// answers takes in results. settled: one of them was final. broke: one of them has
// to be asked for at another node.
func (w *writer) answers(results []*pb.PipelineResult) (settled bool, broke error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.quiet = time.Now()
	for _, r := range results {
		it := w.sent[r.GetId()]
		if it == nil { // given up
			w.owed = max(w.owed-1, 0)
			continue
		}
		if err := w.answer(it, r); err != nil {
			broke = err
		} else {
			settled = true
		}
	}
	if settled {
		w.last = nil
		w.poke() // the window may have moved
	}
	return settled, broke
}

// answer takes in the result of one operation. An error means that it has to be
// sent again elsewhere. w.mu is held.
func (w *writer) answer(it *item, r *pb.PipelineResult) error {
	err := answerError(r)
	w.c.learnLeader(err)
	if it.get != nil {
		return w.found(it, r, err)
	}
	// An earlier attempt may have been applied, and this answer does not speak of it.
	earlier := it.maybeBefore && !r.GetSettled()
	switch {
	case err == nil && len(r.GetResults()) != it.ops:
		w.finish(it, outcome{err: &hastate.OutcomeUnknownError{
			Reason: fmt.Sprintf("the node responded to %d operations with %d results", it.ops, len(r.GetResults())),
		}})
	case err == nil:
		w.finish(it, outcome{results: r.GetResults()})
	case errors.Is(err, hastate.ErrClientExpired):
		w.expired(it, err)
	case errors.Is(err, hastate.ErrNotLeader), errors.Is(err, hastate.ErrNoLeader):
		// This attempt was certainly not applied.
		it.maybe = it.maybeBefore
		w.again(it)
		return err
	case earlier && storeFull(err):
		// That may last, so the caller must learn of it now.
		w.finish(it, outcome{err: &hastate.OutcomeUnknownError{Reason: err.Error()}})
	case queueFull(err), earlier && errors.Is(err, hastate.ErrLimit):
		// Refused before anybody knew whether an earlier attempt is applied.
		it.maybe = it.maybeBefore
		w.later(it)
	case passing(err):
		w.again(it)
		return err
	case vague(err), earlier && (forbidden(err) || errors.Is(err, hastate.ErrInvalid)):
		w.finish(it, outcome{err: &hastate.OutcomeUnknownError{Reason: err.Error()}})
	default:
		w.finish(it, outcome{err: err})
	}
	return nil
}

// found takes in the result of a read. An error means that it has to be sent again
// elsewhere. w.mu is held.
func (w *writer) found(it *item, r *pb.PipelineResult, err error) error {
	switch {
	case errors.Is(err, hastate.ErrNoLeader):
		w.again(it)
		return err
	case passing(err):
		w.later(it) // no reason to leave, with all the others
		return nil
	}
	if err == nil && r.GetGet().GetSession() == nil {
		err = errors.New("the node responded to a read without a session")
	}
	w.finish(it, outcome{session: r.GetGet().GetSession(), err: err})
	return nil
}

// vague tells errors that do not say whether the operation was applied.
func vague(err error) bool {
	switch status.Code(err) {
	case codes.Internal, codes.DataLoss, codes.Aborted:
		return true
	case codes.Unknown:
		// The typed errors of hastate have no code at all.
		var coded interface{ GRPCStatus() *status.Status }
		return errors.As(err, &coded)
	}
	return false
}

// forbidden tells errors that are found before the cluster looks whether the
// operation was applied before.
func forbidden(err error) bool {
	code := status.Code(err)
	return code == codes.PermissionDenied || code == codes.Unauthenticated
}

// expired handles an operation whose writer is no longer known: it is sent under
// a new number if no earlier attempt can have been applied. w.mu is held.
func (w *writer) expired(it *item, err error) {
	if w.gen == it.gen {
		w.gen = nil
	}
	it.reopens++
	if it.maybeBefore {
		w.finish(it, outcome{
			err: &hastate.OutcomeUnknownError{Reason: "the cluster no longer knows this writer: " + err.Error()},
		})
		return
	}
	if it.reopens > maxReopens {
		it.maybe = false
		w.finish(it, outcome{err: err})
		return
	}
	it.gen.answered(it.seq)
	it.gen = nil
	it.seq = 0
	it.maybe = false
	w.again(it)
	w.poke()
}

// later puts an operation back into the queue after a wait. w.mu is held.
func (w *writer) later(it *item) {
	w.unsend(it)
	w.resting[it] = struct{}{}
	it.back = cmp.Or(it.back, newBackoff())
	time.AfterFunc(it.back.Next(), func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if _, ok := w.resting[it]; ok {
			delete(w.resting, it)
			w.again(it)
			w.poke()
		}
	})
}

// again puts an operation back into the queue, in its place. w.mu is held.
func (w *writer) again(it *item) {
	w.unsend(it)
	i := 0
	for i < len(w.queue) && w.queue[i].id < it.id {
		i++
	}
	w.queue = append(w.queue, nil)
	copy(w.queue[i+1:], w.queue[i:])
	w.queue[i] = it
}

// answer carries an error as a gRPC status does.
type answer interface {
	GetCode() uint32
	GetMessage() string
	GetDetails() [][]byte
}

// answerError is the error of an answer, nil for success.
func answerError(a answer) error {
	if a.GetCode() == uint32(codes.OK) {
		return nil
	}
	st := status.New(codes.Code(a.GetCode()), a.GetMessage()).Proto()
	for _, raw := range a.GetDetails() {
		detail := &anypb.Any{}
		if err := proto.Unmarshal(raw, detail); err == nil {
			st.Details = append(st.Details, detail)
		}
	}
	return hastate.FromStatus(status.ErrorProto(st))
}
