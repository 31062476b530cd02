// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/peerpb"
)

var (
	errRejected = errors.New("the peer rejected an append of the pipeline")
	errEnded    = errors.New("the peer closed the pipeline")
)

// AppendEntriesPipeline implements raft.Transport.
func (t *Transport) AppendEntriesPipeline(id raft.ServerID, _ raft.ServerAddress) (raft.AppendPipeline, error) {
	if t.opts.PipelineDepth < 2 {
		return nil, raft.ErrPipelineReplicationNotSupported
	}
	p, err := t.peer(id)
	if err != nil {
		return nil, err
	}
	p.catchingUp.Store(0) // Raft opens a pipeline to a peer that has all but the newest
	ctx, end := t.watch.lead(p.ctx, t.watch.term())
	ctx, poison := context.WithCancelCause(ctx)
	stream, err := p.clients[appendConn].AppendPipeline(ctx)
	if err != nil {
		err = p.settle(ctx, "open a pipeline", 0, err)
		poison(err)
		end()
		return nil, err
	}
	l := &pipeline{
		p:        p,
		stream:   stream,
		ctx:      ctx,
		poison:   poison,
		end:      end,
		slots:    make(chan struct{}, t.opts.PipelineDepth),
		inflight: make(chan *message, t.opts.PipelineDepth),
		done:     make(chan raft.AppendFuture, t.opts.PipelineDepth),
		finished: make(chan struct{}),
		early:    make(chan early, 1),
		probes:   make(chan struct{}, 1),
	}
	p.pipeline.Store(l) // receive takes it back
	if !t.start(l.receive) || !t.start(l.announce) {
		p.pipeline.CompareAndSwap(l, nil)
		poison(errClosed)
		end()
		return nil, errClosed
	}
	return l, nil
}

// pipeline sends appends without waiting for their answers. It lives until the
// first append that is not answered with success: then its context ends, with
// the reason as cause, and with it whatever waits in it. Raft looks at no
// future's error, and takes any future for a sign of life; so only answered
// futures get to it, and the failure comes from the next AppendEntries.
type pipeline struct {
	p      *peer
	stream grpc.BidiStreamingClient[peerpb.AppendPipelineRequest, peerpb.AppendPipelineResponse]
	ctx    context.Context
	poison context.CancelCauseFunc // the first cause counts
	end    func()

	call      tasks.IOMutex          // held by a call of Raft's, also while it is kept
	send      tasks.IOMutex          // held while a message is put in flight, to keep order; after call
	told      told                   // what the peer knows once it has answered; guarded by send
	header    raft.RPCHeader         // of the last append; guarded by send
	leader    []byte                 // the same
	has       atomic.Uint64          // the newest entry that the peer has, by its answers
	roundTrip atomic.Int64           // nanoseconds until the last append without entries was answered
	deaf      atomic.Bool            // receive reads no answers until this node has stored what the peer has
	slots     chan struct{}          // a place for each unanswered message
	inflight  chan *message          // in the order of sending
	done      chan raft.AppendFuture // what Raft consumes
	finished  chan struct{}          // closed when receive has returned
	early     chan early             // what this node writes now: see Storing. Never closed.
	probes    chan struct{}          // see probe. Never closed.

	newestEarly uint64 // the newest entry that was sent because of that; guarded by send
}

// message is a part of an append that waits for its answer.
type message struct {
	future *future
	term   uint64
	end    uint64 // the entry with which it ends
	sentAt clock.Instant
	last   bool // the answer to it is the answer to the append
}

// AppendEntries implements raft.AppendPipeline. It waits while too many messages
// are unanswered.
func (l *pipeline) AppendEntries(
	args *raft.AppendEntriesRequest,
	resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	l.call.Lock()
	defer l.call.Unlock()
	l.send.Lock()
	defer l.send.Unlock()
	rest := l.notSent(args)
	f := newFuture(l, rest, resp)
	early := len(rest.Entries) < len(args.Entries)
	// While an entry is unanswered nothing else is left out: raft waits for answers by sending,
	// when it hands over leadership.
	if l.ctx.Err() != nil || !l.p.t.opts.Serving() || (!early && l.has.Load() < l.told.last) || l.isNews(rest) {
		if err := l.transmit(f); err != nil {
			return nil, err
		}
	}
	if l.gathers() {
		l.gather()
	} else {
		l.keep(args)
	}
	return f, nil
}

// transmit sends an append. Called with send held.
func (l *pipeline) transmit(f *future) error {
	args := f.args
	parts := split(args, l.p.t.opts.SplitBytes)
	for i, part := range parts {
		if err := l.put(f, part, i == len(parts)-1); err != nil {
			l.poison(err)
			return fmt.Errorf("append to node %s in a pipeline: %w", l.p.id, context.Cause(l.ctx))
		}
	}
	l.told = told{
		at:       l.p.t.opts.Clock.Now(),
		term:     args.Term,
		last:     args.PrevLogEntry,
		lastTerm: args.PrevLogTerm,
		commit:   args.LeaderCommitIndex,
	}
	l.header = args.RPCHeader
	l.leader = args.Leader
	if n := len(args.Entries); n > 0 {
		l.told.last = args.Entries[n-1].Index
		l.told.lastTerm = args.Entries[n-1].Term
	}
	return nil
}

func (l *pipeline) put(f *future, part *raft.AppendEntriesRequest, last bool) error {
	if !l.p.t.opts.Serving() {
		return errWithheld
	}
	in, err := appendRequestToProto(part)
	if err != nil {
		return err
	}
	if l.ctx.Err() != nil { // select would choose at random
		return context.Cause(l.ctx)
	}
	select {
	case l.slots <- struct{}{}:
	case <-l.ctx.Done():
		return context.Cause(l.ctx)
	}
	// The slot is a place in inflight too, so this does not block. It goes
	// first: the answer must not come before it.
	l.inflight <- &message{
		future: f,
		term:   part.Term,
		end:    part.PrevLogEntry + uint64(len(part.Entries)),
		sentAt: l.p.t.opts.Clock.Now(),
		last:   last,
	}
	err = l.stream.Send(&peerpb.AppendPipelineRequest{Append: in})
	if errors.Is(err, io.EOF) {
		// receive learns the reason, at once unless it waits for Raft.
		late := time.NewTimer(time.Second)
		defer late.Stop()
		select {
		case <-l.ctx.Done():
		case <-late.C:
		}
		return errEnded
	}
	if err != nil {
		return err
	}
	return nil
}

// told is what a peer was told last: where its log ends and what is committed.
type told struct {
	at       clock.Instant
	term     uint64
	last     uint64
	lastTerm uint64
	commit   uint64
}

// isNews reports whether an append has to be sent. One that repeats the last may be left out
// for a while, if the peer has every entry. Called with send held.
func (l *pipeline) isNews(args *raft.AppendEntriesRequest) bool {
	same := told{
		at:       l.told.at,
		term:     args.Term,
		last:     args.PrevLogEntry,
		lastTerm: args.PrevLogTerm,
		commit:   args.LeaderCommitIndex,
	}
	if _, idle := l.p.t.commits.idle(same.commit, l.told.commit); idle {
		same.commit = l.told.commit
	}
	return len(args.Entries) > 0 || same != l.told || l.p.t.opts.Clock.Now().Sub(l.told.at) >= l.p.t.opts.Quiet
}

// receive takes the answers. It returns when the pipeline is poisoned.
func (l *pipeline) receive() {
	defer close(l.finished)
	defer l.p.pipeline.CompareAndSwap(l, nil)
	defer l.end()
	for {
		select {
		case m := <-l.inflight:
			if err := l.take(m); err != nil {
				l.poison(err)
				return
			}
		case <-l.ctx.Done():
			return
		}
	}
}

// take waits for the answer to a message. An error ends the pipeline.
func (l *pipeline) take(m *message) error {
	r, err := l.recv(m.future.args)
	if err := l.p.settle(l.ctx, "append in a pipeline", m.sentAt, err); err != nil {
		return err
	}
	accepted := r.Success && r.Term == m.term
	if accepted {
		l.has.Store(m.end)
	}
	if len(m.future.args.Entries) == 0 {
		l.roundTrip.Store(int64(time.Since(m.future.start)))
	}
	l.deaf.Store(m.future.stored != nil)
	defer l.deaf.Store(false)
	<-l.slots // before the evidence: who waits for that may probe again at once
	l.p.t.evidence.appended(l.p.id, m.term, r.Term, accepted, m.sentAt)
	if accepted && !m.last {
		return nil
	}
	*m.future.resp = *r
	close(m.future.answered)
	if m.future.stored != nil {
		select {
		case <-m.future.stored:
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		}
	}
	select {
	case l.done <- m.future:
	case <-l.ctx.Done():
		return context.Cause(l.ctx)
	}
	if !accepted {
		// Nobody consumes futures after this one. Without an error here the
		// sender would wait for a place for ever.
		return errRejected
	}
	return nil
}

func (l *pipeline) recv(args *raft.AppendEntriesRequest) (*raft.AppendEntriesResponse, error) {
	defer l.p.awaited(args, l.poison)()
	out, err := l.stream.Recv()
	if err != nil {
		return nil, err
	}
	r, err := appendResponseFromProto(out.GetAppend())
	if err != nil {
		return nil, err
	}
	return r, l.p.checkSender(r)
}

// Consumer implements raft.AppendPipeline.
func (l *pipeline) Consumer() <-chan raft.AppendFuture { return l.done }

// Close implements raft.AppendPipeline. It ends the calls under way and waits
// for the pipeline's goroutine.
func (l *pipeline) Close() error {
	l.poison(raft.ErrPipelineShutdown)
	<-l.finished
	return nil
}

// future is an append in a pipeline.
type future struct {
	pipeline *pipeline
	start    time.Time
	args     *raft.AppendEntriesRequest
	resp     *raft.AppendEntriesResponse
	answered chan struct{}   // closed once resp is filled
	stored   <-chan struct{} // closed once this node has the entries, too; nil: it has
}

func newFuture(l *pipeline, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) *future {
	return &future{pipeline: l, start: time.Now(), args: args, resp: resp, answered: make(chan struct{})}
}

// Error implements raft.Future: it waits for the answer, or for the end of the
// pipeline.
func (f *future) Error() error {
	select {
	case <-f.answered:
		return nil
	default:
	}
	select {
	case <-f.answered:
		return nil
	case <-f.pipeline.finished:
	}
	select {
	case <-f.answered:
		return nil
	default:
		return fmt.Errorf("append to node %s in a pipeline: %w", f.pipeline.p.id, context.Cause(f.pipeline.ctx))
	}
}

func (f *future) Start() time.Time                      { return f.start }
func (f *future) Request() *raft.AppendEntriesRequest   { return f.args }
func (f *future) Response() *raft.AppendEntriesResponse { return f.resp }
