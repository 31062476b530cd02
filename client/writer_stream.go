// SPDX-License-Identifier: Apache-2.0

package client

import (
	"cmp"
	"context"
	"errors"
	"io"
	"runtime"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	maxMessageItems = 1024
	maxMessageBytes = 1 << 20
)

type pipeline = grpc.BidiStreamingClient[pb.PipelineRequest, pb.PipelineResponse]

// serve runs one stream until it breaks, is silent for longer than patience while
// answers are due, or ctx ends. answered: it gave at least one answer.
func (w *writer) serve(ctx context.Context, ep *endpoint, patience time.Duration) (answered bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w.mu.Lock()
	w.nameless = w.c.identity.known() == ""
	w.owed = 0
	w.mu.Unlock()
	opening := time.AfterFunc(patience, func() { cancel(errSilent) })
	stream, err := pb.NewSessionServiceClient(ep.conn).Pipeline(ctx)
	opening.Stop()
	if err != nil {
		return false, because(ctx, err)
	}
	// The first that ends, ends all.
	parts := []func() error{
		func() error { return w.send(ctx, stream) },
		func() error { return w.receive(ctx, stream, &answered) },
		func() error { return w.watchOver(ctx, patience) },
	}
	errs := make(chan error, len(parts))
	for _, part := range parts {
		go func() { errs <- part() }()
	}
	for range parts {
		broke := <-errs
		if err == nil {
			err = broke
		}
		cancel(broke)
	}
	return answered, err
}

// because prefers the reason for which a context was ended to its consequence.
func because(ctx context.Context, err error) error {
	return cmp.Or(context.Cause(ctx), hastate.FromStatus(err))
}

// watchOver returns errSilent when answers are due for longer than patience, also if nobody waits
// for them any more: callers may have less time than that each, and would all find the same node
// hung. It returns errMoved when nobody waits on a stream that is to be left.
func (w *writer) watchOver(ctx context.Context, patience time.Duration) error {
	for retry.SleepOrWake(ctx, patience/4, w.drained) == nil {
		w.mu.Lock()
		left := w.moving && len(w.sent) == 0
		silent := len(w.sent)+w.owed > 0 && time.Since(w.quiet) > patience
		w.mu.Unlock()
		switch {
		case left:
			return errMoved
		case silent:
			return errSilent
		}
	}
	return context.Cause(ctx)
}

// send sends what is in the queue, until ctx ends.
func (w *writer) send(ctx context.Context, stream pipeline) error {
	for {
		msg := w.take()
		if msg == nil {
			select {
			case <-w.wake:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
			// Callers that were answered together go on together: what they add now shares a
			// message, and a system call on both sides.
			runtime.Gosched()
			continue
		}
		err := stream.Send(msg)
		if errors.Is(err, io.EOF) {
			// The receiver gets the reason.
			<-ctx.Done()
			return context.Cause(ctx)
		}
		if err != nil {
			return because(ctx, err)
		}
	}
}

// take moves operations from the queue into a message, as many as the window and
// the size of a message allow. nil: nothing can be sent now. Reads pass writes that have
// to wait.
func (w *writer) take() *pb.PipelineRequest {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.nameless && w.gen != nil && w.c.identity.known() != "" {
		w.moving = true
		w.drain()
	}
	if w.moving {
		return nil
	}
	msg := &pb.PipelineRequest{}
	bytes := int64(0)
	held := false
	kept := w.queue[:0]
	for i, it := range w.queue {
		if n := len(msg.Items); n == maxMessageItems || (n > 0 && bytes+it.size > maxMessageBytes) {
			kept = append(kept, w.queue[i:]...)
			break
		}
		if it.get == nil && (held || !w.numbered(it)) {
			held = true // the others wait too: writes keep their order
			kept = append(kept, it)
			continue
		}
		if len(w.sent)+w.owed == 0 {
			w.quiet = time.Now()
		}
		w.sent[it.id] = it
		bytes += it.size
		msg.Items = append(msg.Items, it.message())
	}
	clear(w.queue[len(kept):])
	w.queue = kept
	if len(msg.Items) == 0 {
		return nil
	}
	return msg
}

// numbered gives a write its number, if there is a generation and room in its window.
// w.mu is held.
func (w *writer) numbered(it *item) bool {
	switch {
	case it.gen != nil:
		return true
	case w.gen == nil:
		retry.Wake(w.unnumbered)
		return false
	case w.gen.next >= w.gen.acked+w.gen.window:
		return false
	}
	it.gen = w.gen
	it.seq = w.gen.next
	w.gen.next++
	return true
}

// message is an item as it is sent now. w.mu is held.
func (it *item) message() *pb.PipelineItem {
	if it.get != nil {
		return &pb.PipelineItem{Id: it.id, Get: it.get}
	}
	it.maybeBefore = it.maybe
	it.maybe = true
	m := &pb.PipelineItem{
		Id:      it.id,
		Request: &pb.RequestId{Client: it.gen.client, Seq: it.seq, AckedBelow: it.gen.acked},
	}
	// What a message does not know is sent as it is: these are its ops, encoded already.
	m.ProtoReflect().SetUnknown(it.encoded)
	return m
}

// receive takes in answers until the stream breaks, or an answer says that this
// node cannot do it now.
func (w *writer) receive(ctx context.Context, stream pipeline, answered *bool) error {
	for {
		resp, err := stream.Recv()
		if err != nil {
			return because(ctx, err)
		}
		settled, broke := w.answers(resp.GetResults())
		*answered = *answered || settled
		if broke != nil {
			return broke
		}
		w.heardOf(resp.GetLeaderAddress())
	}
}
