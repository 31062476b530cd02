// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Limits of a conversation. Each item counts 4 bytes more than its length.
const (
	MaxConversationBytes = 32 << 20
	// MaxAppendBytes is what one atomic batch can commit.
	MaxAppendBytes = 15 << 20
)

var (
	errIncomplete = fmt.Errorf("%w: part of its data was deleted or overwritten: clear the conversation",
		hastate.ErrPrecondition)
	errChanged = fmt.Errorf("%w: other writers keep changing it", hastate.ErrConflict)
)

// ConversationOptions configure a Conversation. The append that creates it fixes TTL and Labels.
type ConversationOptions struct {
	// Epoch, unless 0, makes writes fail with hastate.ErrFenced once that epoch is over.
	Epoch uint64
	// TTL, unless 0, expires the whole conversation that long after its last write.
	TTL time.Duration
	// Labels select the conversation in a purge.
	Labels map[string]string
}

// Conversation is a list of items that survives failovers. One that does not exist is empty. Each
// method is atomic, is safe for concurrent use, and has the errors and default timeout of Sessions.
// With the context of a Transaction, its writes take effect when that commits.
type Conversation struct {
	s    *Sessions
	id   string
	opts ConversationOptions
}

// Conversation returns a handle without making a request.
func (s *Sessions) Conversation(id string, opts ConversationOptions) *Conversation {
	return &Conversation{s: s, id: id, opts: opts}
}

// ConversationInfo is the size of a conversation.
type ConversationInfo struct {
	ID    string
	Items int
	Bytes int
}

// Conversations lists the conversations whose IDs start with prefix. The first error ends the list.
func (s *Sessions) Conversations(ctx context.Context, prefix string) iter.Seq2[ConversationInfo, error] {
	return func(yield func(ConversationInfo, error) bool) {
		for session, err := range s.List(ctx, ListOptions{Prefix: headPrefix + prefix}) {
			var h head
			if err == nil {
				h, err = parseHead(session)
			}
			if !yield(ConversationInfo{strings.TrimPrefix(session.GetId(), headPrefix), h.Items, h.Bytes}, err) ||
				err != nil {
				return
			}
		}
	}
}

// Len returns the number of items.
func (c *Conversation) Len(ctx context.Context) (n int, err error) {
	drafted, err := c.drafted(ctx, func(_ context.Context, d *draft) error {
		n = d.length()
		return nil
	})
	if drafted {
		return n, err
	}
	err = c.attempt(ctx, func(_ context.Context, h head) error {
		n = h.Items
		return nil
	})
	return n, err
}

// Items returns all items, oldest first.
func (c *Conversation) Items(ctx context.Context) ([][]byte, error) {
	return c.Last(ctx, MaxConversationBytes)
}

// Last returns up to n of the newest items, oldest first.
func (c *Conversation) Last(ctx context.Context, n int) (items [][]byte, err error) {
	if n < 0 {
		return nil, fmt.Errorf("%w: the number of items is negative", hastate.ErrInvalid)
	}
	drafted, err := c.drafted(ctx, func(ctx context.Context, d *draft) (err error) {
		items, err = d.last(ctx, n)
		return err
	})
	if drafted {
		return items, err
	}
	err = c.attempt(ctx, func(ctx context.Context, h head) (err error) {
		items, err = c.last(ctx, h, min(n, h.Items))
		return err
	})
	if err != nil {
		return nil, err
	}
	return items, nil
}

// last reads n items, and checks that no writer has replaced them meanwhile.
func (c *Conversation) last(ctx context.Context, h head, n int) ([][]byte, error) {
	items, _, err := c.read(ctx, h, n)
	if err != nil || n == 0 {
		return nil, err
	}
	after, err := c.head(ctx)
	if err == nil && (after.Generation != h.Generation || after.Pops != h.Pops) {
		return nil, errChanged
	}
	return items, err
}

// read returns the last n items, and the bytes that precede them in their first chunk.
func (c *Conversation) read(ctx context.Context, h head, n int) (items [][]byte, rest []byte, err error) {
	next := h.chunks()
	chunks := chunkReader{sessions: c.s, head: h}
	take := func(size int) ([]byte, error) {
		if size > next*chunkBytes+len(rest) {
			return nil, errIncomplete
		}
		out := make([]byte, size)
		for size > 0 {
			if len(rest) == 0 {
				next--
				expected := size + (n-len(items)-1)*(h.Bytes/h.Items)
				rest, err = chunks.read(ctx, next, expected)
				if err != nil {
					return nil, err
				}
			}
			part := min(size, len(rest))
			copy(out[size-part:], rest[len(rest)-part:])
			size -= part
			rest = rest[:len(rest)-part]
		}
		return out, nil
	}
	for range n {
		length, err := take(lengthBytes)
		if err != nil {
			return nil, nil, err
		}
		item, err := take(int(min(binary.BigEndian.Uint32(length), MaxConversationBytes)))
		if err != nil {
			return nil, nil, err
		}
		items = append(items, item)
	}
	slices.Reverse(items)
	return items, rest, nil
}

// head reads the head, or returns that of a new conversation.
func (c *Conversation) head(ctx context.Context) (head, error) {
	session, err := c.s.Get(ctx, headPrefix+c.id, 0)
	if errors.Is(err, hastate.ErrNotFound) {
		return c.newHead(), nil
	}
	if err != nil {
		return head{}, err
	}
	return parseHead(session)
}

// newHead returns the head of an empty conversation with a new generation.
func (c *Conversation) newHead() head {
	return head{
		Version:    layoutVersion,
		Generation: rand.Text(),
		Renewed:    time.Now().UnixMilli(),
		ttl:        c.opts.TTL,
		labels:     c.opts.Labels,
	}
}

// attempt calls try with the current head, and again while other writers get in its way.
func (c *Conversation) attempt(ctx context.Context, try func(context.Context, head) error) error {
	if limit := hastate.MaxSessionIDBytes - len(headPrefix); c.id == "" || len(c.id) > limit {
		return fmt.Errorf("%w: a conversation ID has 1 to %d bytes, not %d", hastate.ErrInvalid, limit, len(c.id))
	}
	if c.opts.TTL < 0 || c.opts.TTL > keepTTL {
		return fmt.Errorf("%w: a conversation's TTL must be between 0 and 50 years, not %v",
			hastate.ErrInvalid, c.opts.TTL)
	}
	if c.s.err != nil {
		return c.s.err
	}
	ctx, cancel := c.s.c.within(ctx)
	defer cancel()
	backoff := newBackoff()
	var failedAt uint64 // the head's revision in the previous attempt
	for {
		h, err := c.head(ctx)
		if err == nil {
			err = try(ctx, h)
		}
		if errors.Is(err, hastate.ErrNotFound) || errors.Is(err, errIncomplete) {
			err = errIncomplete
			if h.revision == 0 || h.revision != failedAt { // a concurrent write looks the same
				failedAt = h.revision
				err = errChanged
			}
		}
		if err == nil {
			return nil
		}
		if !errors.Is(err, errChanged) || retry.Sleep(ctx, backoff.Next()) != nil {
			return fmt.Errorf("conversation %q: %w", c.id, err)
		}
	}
}

// commit applies a batch, and returns the revision of its first operation.
func (c *Conversation) commit(ctx context.Context, ops ...*pb.SessionOp) (uint64, error) {
	results, err := c.s.Batch(ctx, ops...)
	if errors.Is(err, hastate.ErrConflict) {
		return 0, errIncomplete // attempt retries if the head has changed
	}
	if err != nil {
		return 0, err
	}
	return results[0].GetRevision(), nil
}
