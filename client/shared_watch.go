// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxEntries bounds what one message asks for: a node refuses more.
const maxEntries = 1024

// errIdle ends a stream that no watch needs any more.
var errIdle = errors.New("no watch is left")

// sharedWatches are the session watches of a client. They go over one stream, at one node
// after the other; the stream is there as long as they are.
type sharedWatches struct {
	c *Client
	// wake has room for one token: there is something to send, or nothing is left.
	wake chan struct{}

	mu      sync.Mutex // guards all below
	running bool
	nextID  uint64
	all     map[uint64]*sessionWatch
	// dirty watches may have something to ask for. ended are to be told to the node.
	dirty map[*sessionWatch]struct{}
	ended []uint64
}

func newSharedWatches(c *Client) *sharedWatches {
	return &sharedWatches{
		c:     c,
		wake:  make(chan struct{}, 1),
		all:   make(map[uint64]*sessionWatch),
		dirty: make(map[*sessionWatch]struct{}),
	}
}

func (s *sharedWatches) poke() { retry.Wake(s.wake) }

// add takes up a watch, and starts the stream if it is the first.
func (s *sharedWatches) add(w *sessionWatch) error {
	s.mu.Lock()
	s.nextID++
	w.id = s.nextID
	s.all[w.id] = w
	s.dirty[w] = struct{}{}
	start := !s.running
	s.running = true
	s.mu.Unlock()
	s.poke()
	if !start {
		return nil
	}
	err := s.c.spawn(s.run)
	if err != nil { // the client is closed: so are the contexts of all others
		s.remove(w)
	}
	return err
}

func (s *sharedWatches) remove(w *sessionWatch) {
	s.mu.Lock()
	if s.all[w.id] == w {
		delete(s.all, w.id)
		delete(s.dirty, w)
		s.ended = append(s.ended, w.id)
	}
	s.mu.Unlock()
	s.poke()
}

// changed: a watch may have something to ask for.
func (s *sharedWatches) changed(w *sessionWatch) {
	s.mu.Lock()
	if s.all[w.id] == w {
		s.dirty[w] = struct{}{}
	}
	s.mu.Unlock()
	s.poke()
}

// end takes out a watch that has failed. mu is held.
func (s *sharedWatches) end(w *sessionWatch, why error) {
	delete(s.all, w.id)
	delete(s.dirty, w)
	w.fail(why)
}

// run follows the stream until no watch is left, or the client is closed.
func (s *sharedWatches) run() {
	for {
		err := s.c.follow(s.c.ctx, "sessions", s.stream)
		if s.c.ctx.Err() != nil {
			return
		}
		s.mu.Lock()
		if !errors.Is(err, errIdle) { // no other node and no waiting can mend it
			for _, w := range s.all {
				s.end(w, err)
			}
		}
		s.running = len(s.all) > 0
		left := s.running
		s.mu.Unlock()
		if !left {
			return
		}
	}
}

// stream is one stream to a node, on which all watches begin anew where they are.
func (s *sharedWatches) stream(ctx context.Context, cc grpc.ClientConnInterface, g *guard) error {
	if s.idle() { // the last one has ended while no node could be reached
		return stopError{errIdle}
	}
	var parts sync.WaitGroup
	defer parts.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stream, err := pb.NewSessionServiceClient(cc).SharedWatch(ctx)
	if err != nil {
		return err
	}
	s.restart()
	// Nothing comes while nothing changes: the node is asked whether it still answers.
	parts.Go(func() { s.c.probe(ctx, cc, g.cancel) })
	parts.Go(func() {
		if err := s.send(ctx, stream); err != nil {
			cancel(err)
		}
	})
	for {
		var resp *pb.SharedWatchResponse
		receive := func() (err error) {
			resp, err = stream.Recv()
			return err
		}
		if g.heard {
			err = receive()
		} else {
			err = g.recv(receive) // the first message comes at once
		}
		if errors.Is(context.Cause(ctx), errIdle) {
			return stopError{errIdle}
		}
		if err != nil {
			return err
		}
		if err := s.receive(resp.GetNotices()); err != nil {
			return err
		}
	}
}

func (s *sharedWatches) idle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.all) == 0
}

// restart lets all watches begin on a new stream.
func (s *sharedWatches) restart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = nil
	for _, w := range s.all {
		w.restart()
		s.dirty[w] = struct{}{}
	}
	s.poke()
}

// send sends what watches ask for. It returns nil if the stream has broken: the receiver gets
// the reason.
func (s *sharedWatches) send(
	ctx context.Context,
	stream grpc.BidiStreamingClient[pb.SharedWatchRequest, pb.SharedWatchResponse],
) error {
	for {
		msg, idle := s.next()
		if idle {
			return errIdle
		}
		if msg != nil {
			if stream.Send(msg) != nil {
				return nil
			}
			continue
		}
		select {
		case <-s.wake:
		case <-ctx.Done():
			return nil
		}
	}
}

// next returns what is to be sent, nil if nothing is. idle: no watch is left.
func (s *sharedWatches) next() (msg *pb.SharedWatchRequest, idle bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.all) == 0 {
		return nil, true
	}
	ended := min(len(s.ended), maxEntries)
	msg = &pb.SharedWatchRequest{End: s.ended[:ended:ended]}
	s.ended = s.ended[ended:]
	for w := range s.dirty {
		if len(msg.End)+len(msg.Begin)+len(msg.More) == maxEntries {
			break
		}
		delete(s.dirty, w)
		begin, more := w.ask()
		if begin != nil {
			msg.Begin = append(msg.Begin, begin)
		}
		if more != nil {
			msg.More = append(msg.More, more)
		}
	}
	if len(msg.End)+len(msg.Begin)+len(msg.More) == 0 {
		return nil, false
	}
	return msg, false
}

// receive hands notices to their watches. It waits for none of them.
func (s *sharedWatches) receive(notices []*pb.SharedWatchNotice) error {
	var told []*sessionWatch
	for _, n := range notices {
		told = told[:0]
		why := answerError(n)
		s.mu.Lock()
		for _, id := range n.GetIds() {
			w := s.all[id]
			switch {
			case w == nil: // it has ended meanwhile
			case errors.Is(why, hastate.ErrCompacted):
				time.AfterFunc(w.anew(), func() {
					w.rested()
					s.changed(w)
				})
			case why != nil:
				s.end(w, why)
			default:
				told = append(told, w)
			}
		}
		s.mu.Unlock()
		if why != nil {
			s.poke()
		}
		for _, w := range told {
			if err := w.tell(n); err != nil {
				return err
			}
		}
	}
	return nil
}
