// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// watchWindow is about how many bytes of events wait for the function of one watch. The
	// node keeps the others back.
	watchWindow = 256 << 10
	// keptChanges is how much room a watch keeps for the next changes when it has none.
	keptChanges = 16
)

// errOverrun ends a stream: what waits would have no limit.
var errOverrun = errors.New("the node sent more events than the flow control window allows")

// SessionChange is one message of a session watch.
type SessionChange struct {
	// Resync: changes were missed, because the revision to go on from is no longer
	// kept. Forget what is known; the current sessions follow, then changes.
	Resync bool
	// Event is the change; nil with Resync, and where only Revision has moved on. Other
	// watches of the client may be told of the same one: it is to be read only.
	Event *pb.SessionEvent
	// Revision is up to where everything has been told, with this change: another
	// Watch may begin after it. 0 while the current sessions are being told: one that
	// began after the revision of such an Event would miss changes.
	Revision uint64
}

// Watch calls on with the changes of the sessions whose ids begin with prefix,
// after a revision (0: the current sessions first), in order of revision. It goes
// on at another node when one fails or falls silent, where it left off. It
// returns the error of on, or why ctx ended.
//
// All watches of a Client share one stream, so that thousands cost little: a node lets a
// client have 16,384, and ends others with a LimitError. None waits for the function of
// another. One whose function is slow is told the last change of each session, in place of
// all; if it is so slow that the node no longer keeps what it has not been told, it begins
// anew, with Resync.
func (s *Sessions) Watch(ctx context.Context, prefix string, after uint64, on func(SessionChange) error) error {
	return s.WatchWith(ctx, WatchOptions{Prefix: prefix, After: after}, on)
}

// WatchOptions choose what WatchWith tells.
type WatchOptions struct {
	// Prefix of the ids.
	Prefix string
	// After is the revision to begin after; 0: the current sessions first.
	After uint64
	// KeysOnly leaves out the values.
	KeysOnly bool
	// Appends asks for only the bytes that were appended. An event with Appended continues the
	// value of the session's last event. Any other has the whole value, which replaces it.
	Appends bool
}

// WatchWith is Watch with options.
func (s *Sessions) WatchWith(ctx context.Context, o WatchOptions, on func(SessionChange) error) error {
	if s.err != nil {
		return s.err
	}
	if err := checkPrefix(o.Prefix); err != nil {
		return err
	}
	ctx, cancel := s.c.bind(ctx)
	defer cancel()
	w := newSessionWatch(s.group, o)
	err := s.c.watches.add(w)
	if err == nil {
		err = w.follow(ctx, on, func() { s.c.watches.changed(w) })
		s.c.watches.remove(w)
	}
	if err != nil {
		return fmt.Errorf("watch sessions of group %q: %w", s.group, err)
	}
	return nil
}

func checkPrefix(prefix string) error {
	if !utf8.ValidString(prefix) { // it could not be sent, nor could what shares a message with it
		return fmt.Errorf("%w: the prefix %q is not UTF-8", hastate.ErrInvalid, prefix)
	}
	if len(prefix) > hastate.MaxSessionIDBytes {
		return &hastate.LimitError{
			Limit:   "bytes of prefix",
			Maximum: hastate.MaxSessionIDBytes,
			Actual:  uint64(len(prefix)),
		}
	}
	return nil
}

// sessionWatch is one watch: what came for it and waits for its function.
type sessionWatch struct {
	id      uint64 // among those of the client
	group   string
	options WatchOptions
	// news has room for one token: something came.
	news chan struct{}

	mu sync.Mutex // guards all below
	// after is the revision up to which everything came, 0 if the current sessions did not
	// come to their end.
	after uint64
	// listedTo is the newest revision of the current sessions. They may be newer than where the
	// changes begin: who went on from there would be told older states of them.
	listedTo uint64
	// told: the function may know sessions, or will.
	told    bool
	changes []waitingChange
	err     error
	// begun on the present stream.
	begun bool
	// resting: it begins anew a little later. back grows until it has got past the current
	// sessions: else a node that cannot keep up would list them again and again.
	resting bool
	back    retry.Backoff
	// waiting is the size of the events that have arrived and are not handled yet.
	waiting int64
	// open is how many bytes of events the node may still send.
	open int64
}

// waitingChange is a change and what it takes of the window.
type waitingChange struct {
	SessionChange
	bytes int64
}

func newSessionWatch(group string, o WatchOptions) *sessionWatch {
	return &sessionWatch{
		group:   group,
		options: o,
		after:   o.After,
		told:    o.After > 0,
		back:    newBackoff(),
		news:    make(chan struct{}, 1),
	}
}

// follow calls on with what comes, until that or the watch ends. room is called when there is
// more room for events.
func (w *sessionWatch) follow(ctx context.Context, on func(SessionChange) error, room func()) error {
	var changes []waitingChange
	for {
		select {
		case <-w.news:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		var err error
		if changes, err = w.take(changes); err != nil {
			return err
		}
		for _, c := range changes {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if err := on(c.SessionChange); err != nil {
				return err
			}
			if w.handled(c.bytes) {
				room()
			}
		}
	}
}

// take returns what waits, or why the watch has ended after all of that. handled is the last
// result, to be used again.
func (w *sessionWatch) take(handled []waitingChange) ([]waitingChange, error) {
	clear(handled)
	if cap(handled) > keptChanges {
		handled = nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	changes := w.changes
	w.changes = handled[:0]
	if len(changes) == 0 {
		return nil, w.err
	}
	if w.err != nil {
		w.wake()
	}
	return changes, nil
}

func (w *sessionWatch) wake() { retry.Wake(w.news) }

// handled takes note that the function has returned. It reports whether the node is to be told
// of the room.
func (w *sessionWatch) handled(bytes int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waiting -= bytes
	return bytes > 0 && w.room() >= watchWindow/2
}

// room is by how much the node's window may grow. mu is held.
func (w *sessionWatch) room() int64 { return watchWindow - w.waiting - w.open }

// ask returns what the node is to be asked for: to begin, or for more.
func (w *sessionWatch) ask() (*pb.SharedWatchBegin, *pb.SharedWatchMore) {
	w.mu.Lock()
	defer w.mu.Unlock()
	more := max(w.room(), 0)
	if w.resting || w.begun && more < watchWindow/2 {
		return nil, nil
	}
	w.open += more
	if w.begun {
		return nil, &pb.SharedWatchMore{Id: w.id, Bytes: uint64(more)}
	}
	w.begun = true
	return &pb.SharedWatchBegin{
		Id:     w.id,
		Window: uint64(more),
		Watch: &pb.WatchSessionsRequest{
			Group:         w.group,
			Prefix:        w.options.Prefix,
			AfterRevision: w.after,
			KeysOnly:      w.options.KeysOnly,
			Appends:       w.options.Appends,
		},
	}, nil
}

// restart lets the watch begin again where it is, on another stream.
func (w *sessionWatch) restart() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.again()
}

// anew lets the watch begin again with the current sessions, since changes were missed: after
// a delay, when rested is to be called, or on the next stream.
func (w *sessionWatch) anew() (delay time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.after = 0
	w.again()
	w.resting = true
	return w.back.Next()
}

func (w *sessionWatch) rested() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.resting = false
}

// again is restart. mu is held.
func (w *sessionWatch) again() {
	w.begun = false
	w.resting = false
	w.open = 0
	w.listedTo = 0
	if w.after == 0 && w.told {
		w.told = false
		w.add(waitingChange{Resync: true})
	}
}

// add is called with mu held.
func (w *sessionWatch) add(c waitingChange) {
	last := len(w.changes) - 1
	if last >= 0 && c.Event == nil && !c.Resync && w.changes[last].Event == nil && !w.changes[last].Resync {
		w.changes[last] = c // only the newest revision counts: so they take no more room than events
	} else {
		w.changes = append(w.changes, c)
	}
	w.wake()
}

// fail ends the watch.
func (w *sessionWatch) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.err = err
	w.wake()
}

// tell takes in what the node says. An error is that of the stream.
func (w *sessionWatch) tell(n *pb.SharedWatchNotice) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	complete := max(w.after, n.GetRevision())
	if w.after == 0 {
		if n.GetRevision() == 0 {
			w.listedTo = max(w.listedTo, n.GetEvent().GetRevision())
		}
		if complete < w.listedTo {
			complete = 0
		}
	}
	switch {
	case n.GetEvent() != nil:
		if w.open <= 0 {
			return errOverrun
		}
		bytes := int64(min(max(n.GetBytes(), 1), math.MaxInt32))
		w.waiting += bytes
		w.open -= bytes
		w.told = true
		w.add(waitingChange{SessionChange{Event: n.GetEvent(), Revision: complete}, bytes})
	case complete > w.after:
		w.add(waitingChange{Revision: complete})
	}
	w.after = complete
	if complete > 0 {
		w.back.Reset()
	}
	return nil
}
