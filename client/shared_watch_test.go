// SPDX-License-Identifier: Apache-2.0

package client

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// watching has some watches, and no stream.
func watching(t *testing.T, n int) (*sharedWatches, []*sessionWatch) {
	t.Helper()
	s := newSharedWatches(nil)
	s.running = true
	all := make([]*sessionWatch, n)
	for i := range all {
		all[i] = newSessionWatch("g", WatchOptions{After: 1})
		if err := s.add(all[i]); err != nil {
			t.Fatal(err)
		}
	}
	return s, all
}

// TestSharedWatches_FailedDoNotComeBack: a watch that has failed is not asked for any more, also
// while its function still runs, and whether or not it had begun.
func TestSharedWatches_FailedDoNotComeBack(t *testing.T) {
	for _, begun := range []bool{false, true} {
		s, all := watching(t, 2)
		if begun {
			s.next()
		}
		err := s.receive([]*pb.SharedWatchNotice{{Ids: []uint64{all[0].id}, Code: uint32(codes.ResourceExhausted)}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := all[0].take(nil); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("it ended with %v", err)
		}
		if begun {
			s.restart()
		}
		if msg, _ := s.next(); len(msg.GetBegin()) != 1 || msg.GetBegin()[0].GetId() != all[1].id {
			t.Errorf("begun %v: asked for %v", begun, msg)
		}
	}
}

// TestSharedWatches_EndWithoutANode: what follows the stream does not go on for nobody when no
// node can be reached.
func TestSharedWatches_EndWithoutANode(t *testing.T) {
	c, err := Dial(Options{Endpoints: []string{"127.0.0.1:1"}, AttemptTimeout: 100 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	w := newSessionWatch("g", WatchOptions{})
	if err := c.watches.add(w); err != nil {
		t.Fatal(err)
	}
	c.watches.remove(w)
	wait.Until(t, 10*time.Second, func() error {
		c.watches.mu.Lock()
		defer c.watches.mu.Unlock()
		if c.watches.running {
			return errors.New("the stream is still looked for")
		}
		return nil
	})
}

// TestSharedWatches_MessagesAreBounded: a node refuses larger ones. All watches that it allows
// begin and end all the same.
func TestSharedWatches_MessagesAreBounded(t *testing.T) {
	const watches = 16 << 10
	s, all := watching(t, watches+1)
	begun, ended := 0, 0
	send := func() {
		for msg, _ := s.next(); msg != nil; msg, _ = s.next() {
			if n := len(msg.GetEnd()) + len(msg.GetBegin()) + len(msg.GetMore()); n > 1024 {
				t.Fatalf("a message with %d entries", n)
			}
			begun += len(msg.GetBegin())
			ended += len(msg.GetEnd())
		}
	}
	send()
	for _, w := range all[1:] {
		s.remove(w)
	}
	send()
	if begun != watches+1 || ended != watches {
		t.Errorf("%d have begun, %d have ended", begun, ended)
	}
}

// TestSharedWatches_CompactedRests: a watch that the node has ended because changes were missed
// begins anew, not at once, and later each time until it has got past the current sessions.
func TestSharedWatches_CompactedRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, all := watching(t, 1)
		w := all[0]
		status := status.Convert(hastate.ToStatus(&hastate.CompactedError{Oldest: 5}))
		detail, err := proto.Marshal(status.Proto().GetDetails()[0])
		if err != nil {
			t.Fatal(err)
		}
		compacted := []*pb.SharedWatchNotice{
			{Ids: []uint64{w.id}, Code: uint32(status.Code()), Details: [][]byte{detail}},
		}
		s.next()
		for range 5 {
			if err := s.receive(compacted); err != nil {
				t.Fatal(err)
			}
			s.changed(w) // its function has handled something
			wait.Until(t, 10*time.Second, func() error {
				msg, _ := s.next()
				w.mu.Lock()
				defer w.mu.Unlock()
				if msg == nil {
					return errors.New("it does not begin anew")
				}
				if w.resting || len(msg.GetBegin()) != 1 {
					t.Fatalf("while it rests, %v, it asks for %v", w.resting, msg)
				}
				return nil
			})
		}
		if next := w.back.Next(); next < 8*w.back.First {
			t.Errorf("after 5 times it rests for %v", next)
		}
		if err := w.tell(&pb.SharedWatchNotice{Revision: 9}); err != nil || w.back != newBackoff() {
			t.Errorf("past the current sessions it rests for %v, %v", w.back, err)
		}
	})
}
