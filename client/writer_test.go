// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func refusal(id uint64, err error) *pb.PipelineResult {
	st := status.Convert(hastate.ToStatus(err))
	r := &pb.PipelineResult{Id: id, Code: uint32(st.Code()), Message: st.Message()}
	for _, d := range st.Proto().GetDetails() {
		raw, _ := proto.Marshal(d)
		r.Details = append(r.Details, raw)
	}
	return r
}

// An operation goes through some attempts, is then given up, and its caller must
// learn whether it may have been applied.
func TestWriter_KnowsWhatMayHaveBeenApplied(t *testing.T) {
	var (
		noLeader = hastate.ErrNoLeader
		unknown  = &hastate.OutcomeUnknownError{Reason: "leadership lost"}
		full     = &hastate.LimitError{Limit: "propose_queue_commands", Maximum: 1, Actual: 2}
		lost     = errors.New("no answer") // stands for a broken stream
	)
	for _, tc := range []struct {
		attempts []error
		maybe    bool
	}{
		{nil, false},
		{[]error{noLeader}, false},
		{[]error{noLeader, noLeader}, false},
		{[]error{full, noLeader}, false},
		{[]error{lost}, true},
		{[]error{unknown}, true},
		{[]error{noLeader, lost}, true},
		{[]error{lost, noLeader}, true},
		{[]error{unknown, full}, true},
	} {
		t.Run(fmt.Sprint(tc.attempts), func(t *testing.T) {
			w := newWriter(&Client{})
			w.gen = &generation{client: 1, window: 8, next: 1, acked: 1, over: make(map[uint64]struct{})}
			it := &item{id: 1, ops: 1, size: 1, done: make(chan outcome, 1)}
			if err := errors.Join(w.slots.Acquire(t.Context(), 1), w.bytes.Acquire(t.Context(), it.size)); err != nil {
				t.Fatal(err)
			}
			w.queue = append(w.queue, it)
			for i, answer := range tc.attempts {
				// After a full queue it comes back by itself.
				wait.Until(t, 10*time.Second, func() error {
					w.mu.Lock()
					defer w.mu.Unlock()
					if len(w.queue) != 1 {
						return fmt.Errorf("%d operations wait", len(w.queue))
					}
					return nil
				})
				msg := w.take()
				if len(msg.GetItems()) != 1 {
					t.Fatalf("attempt %d sent %v", i, msg)
				}
				if req := msg.GetItems()[0].GetRequest(); req.GetClient() != 1 || req.GetSeq() != 1 {
					t.Errorf("attempt %d has number %v", i, req)
				}
				if !errors.Is(answer, lost) {
					_, _ = w.answers([]*pb.PipelineResult{refusal(1, answer)})
				}
				w.requeueForTest()
			}
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			w.abandon(it, context.Cause(ctx))
			err := (<-it.done).err
			if got := errors.Is(err, hastate.ErrOutcomeUnknown); got != tc.maybe || !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want unknown: %v", err, tc.maybe)
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			if w.gen.acked != w.gen.next {
				t.Errorf("acknowledged below %d, next is %d", w.gen.acked, w.gen.next)
			}
			if len(w.queue)+len(w.sent) > 0 {
				t.Error("a given-up operation is still there")
			}
		})
	}
}

// A first attempt got no answer. What does a refusal of the second one say of the
// operation?
func TestWriter_RefusalAfterALostAnswer(t *testing.T) {
	limit := &hastate.LimitError{Limit: "bytes of the session value", Maximum: 1, Actual: 2}
	full := &hastate.LimitError{Limit: hastate.LimitStoreBytes, Maximum: 1, Actual: 2}
	conflict := &hastate.ConflictError{Key: "g/x"}
	for name, tc := range map[string]struct {
		err     error
		settled bool
		want    error // nil: asked again
	}{
		"the limit that the first met": {limit, true, hastate.ErrLimit},
		"a limit of this attempt":      {limit, false, nil},
		"a full store":                 {full, false, hastate.ErrOutcomeUnknown},
		"what the first was told":      {conflict, true, hastate.ErrConflict},
		"never valid":                  {hastate.ErrInvalid, true, hastate.ErrInvalid},
		"this attempt is not valid":    {hastate.ErrInvalid, false, hastate.ErrOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWriter(&Client{})
			w.gen = &generation{client: 1, window: 8, next: 1, acked: 1, over: make(map[uint64]struct{})}
			it := &item{id: 1, ops: 1, size: 1, done: make(chan outcome, 1)}
			if err := errors.Join(w.slots.Acquire(t.Context(), 1), w.bytes.Acquire(t.Context(), it.size)); err != nil {
				t.Fatal(err)
			}
			w.queue = append(w.queue, it)
			_ = w.take()
			w.requeueForTest()
			_ = w.take()
			r := refusal(1, tc.err)
			r.Settled = tc.settled
			_, _ = w.answers([]*pb.PipelineResult{r})
			select {
			case got := <-it.done:
				if tc.want == nil || !errors.Is(got.err, tc.want) {
					t.Errorf("got %v, want %v", got.err, tc.want)
				}
			default:
				if tc.want != nil {
					t.Errorf("it is asked again, want %v", tc.want)
				}
			}
		})
	}
}

// An operation whose context has no deadline ends at its own, wherever it is just then.
func TestWriter_KeepsDeadlines(t *testing.T) {
	w := newWriter(&Client{})
	w.gen = &generation{client: 1, window: 8, next: 1, acked: 1, over: make(map[uint64]struct{})}
	begin := func(id uint64, lasts time.Duration) *item {
		it := &item{id: id, ops: 1, size: 1, done: make(chan outcome, 1), deadline: time.Now().Add(lasts)}
		if !w.tryAcquire(it) {
			t.Fatal("no room")
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		w.queue = append(w.queue, it)
		w.keepDeadline(it)
		return it
	}
	lasting := begin(1, time.Hour)
	sent := begin(2, 2*time.Millisecond)
	resting := begin(3, 3*time.Millisecond)
	_ = w.take()
	w.mu.Lock()
	w.later(resting)
	w.mu.Unlock()
	queued := begin(4, time.Millisecond)
	for _, it := range []*item{sent, resting, queued} {
		select {
		case o := <-it.done:
			if !errors.Is(o.err, context.DeadlineExceeded) {
				t.Errorf("operation %d ends with %v", it.id, o.err)
			}
		case <-time.After(10 * time.Second):
			t.Fatalf("operation %d has no end", it.id)
		}
	}
	w.failAll(hastate.ErrClosed)
	if o := <-lasting.done; !errors.Is(o.err, hastate.ErrOutcomeUnknown) {
		t.Errorf("what was sent ends with %v", o.err)
	}
}

// An operation has a deadline although its caller gave none.
func TestWriter_DefaultDeadline(t *testing.T) {
	c, err := Dial(Options{Endpoints: []string{"127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	pending, err := c.Sessions("").Go(context.Background(), opsOf("")[0])
	if err != nil {
		t.Fatal(err)
	}
	c.writer.mu.Lock()
	due := c.writer.due
	c.writer.mu.Unlock()
	if due.IsZero() || due.After(time.Now().Add(DefaultTimeout)) {
		t.Errorf("it is due %v", due)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
	if _, err := pending.Wait(); !errors.Is(err, hastate.ErrClosed) {
		t.Errorf("got %v", err)
	}
}

// What waits to be sent again ends with the client.
func TestWriter_EndsWhatRests(t *testing.T) {
	w := newWriter(&Client{})
	it := &item{id: 1, ops: 1, size: 1, done: make(chan outcome, 1)}
	if !w.tryAcquire(it) {
		t.Fatal("no room")
	}
	w.mu.Lock()
	w.later(it)
	w.mu.Unlock()
	w.failAll(hastate.ErrClosed)
	select {
	case o := <-it.done:
		if !errors.Is(o.err, hastate.ErrClosed) {
			t.Errorf("got %v", o.err)
		}
	default:
		t.Error("it has no end")
	}
}

// requeueForTest is what a broken stream and an ended wait do.
func (w *writer) requeueForTest() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requeue()
}
