// SPDX-License-Identifier: Apache-2.0

package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Append adds all items or none, and returns the new length. Without items it only restarts the
// TTL.
func (c *Conversation) Append(ctx context.Context, items ...[]byte) (int, error) {
	return c.append(ctx, nil, items)
}

// AppendAt is Append, but fails with hastate.ErrConflict unless the conversation has that length.
// It is therefore safe to repeat after hastate.ErrOutcomeUnknown, or from another process.
func (c *Conversation) AppendAt(ctx context.Context, length int, items ...[]byte) (int, error) {
	return c.append(ctx, &length, items)
}

func (h head) checkLength(length *int) error {
	if length != nil && *length != h.Items {
		return fmt.Errorf("%w: it has %d items, not %d", hastate.ErrConflict, h.Items, *length)
	}
	return nil
}

func checkSize(name string, size, limit int) error {
	if size > limit {
		return &hastate.LimitError{Limit: name, Maximum: uint64(limit), Actual: uint64(size)}
	}
	return nil
}

func (c *Conversation) append(ctx context.Context, at *int, items [][]byte) (length int, err error) {
	size := storedSize(items)
	if err := checkSize("conversation.append_bytes", size, MaxAppendBytes); err != nil {
		return 0, err
	}
	drafted, err := c.drafted(ctx, func(_ context.Context, d *draft) error {
		if err := d.append(at, items); err != nil {
			return err
		}
		length = d.length()
		return nil
	})
	if drafted {
		return length, err
	}
	data := encodeItems(items)
	err = c.attempt(ctx, func(ctx context.Context, h head) error {
		if err := cmp.Or(h.checkLength(at),
			checkSize("conversation.bytes", h.Bytes+size, MaxConversationBytes)); err != nil || h.Bytes+size == 0 {
			return err
		}
		if err := c.renew(ctx, &h); err != nil {
			return err
		}
		ops, err := c.stage(ctx, &h, data)
		if err != nil {
			return err
		}
		h.Items += len(items)
		h.Bytes += size
		if _, err = c.commit(ctx, slices.Insert(ops, 0, c.putHead(h))...); err == nil {
			length = h.Items
		}
		return err
	})
	return length, err
}

// stage returns the operations that add data. It first writes what does not fit one batch, with a
// short TTL that those operations extend.
func (c *Conversation) stage(ctx context.Context, h *head, data []byte) (ops []*pb.SessionOp, err error) {
	next := h.chunks()
	if n := min(len(data), next*chunkBytes-h.Bytes); n > 0 {
		fill := &pb.AppendRequest{
			Id:     h.chunkID(next - 1),
			Offset: uint64(h.Bytes % chunkBytes),
			Data:   data[:n],
			Epoch:  c.opts.Epoch,
		}
		ops = append(ops, &pb.SessionOp{Op: &pb.SessionOp_Append{Append: fill}})
		data = data[n:]
	}
	putChunks := func(ops []*pb.SessionOp, data []byte, ttl time.Duration) []*pb.SessionOp {
		for chunk := range slices.Chunk(data, chunkBytes) {
			ops = append(ops, c.put(*h, h.chunkID(next), chunk, ttl))
			next++
		}
		return ops
	}
	for ; len(data) > batchBytes; data = data[batchBytes:] {
		staged := putChunks(nil, data[:batchBytes], stagedTTL)
		if h.revision == 0 { // no other writer knows this generation
			_, err = c.commit(ctx, staged...)
		} else {
			h.revision, err = c.commit(ctx, slices.Insert(staged, 0, c.putHead(*h))...)
		}
		if err != nil {
			return nil, err
		}
	}
	ops = append(ops, c.touchChunks(*h, h.chunks(), next, cmp.Or(h.chunkTTL(), keepTTL))...)
	return putChunks(ops, data, h.chunkTTL()), nil
}

// renew restarts the chunks' TTLs once half of the grace has passed. The other half allows for
// clock skew.
func (c *Conversation) renew(ctx context.Context, h *head) error {
	if h.ttl == 0 || time.Since(time.UnixMilli(h.Renewed)).Abs() < h.grace()/2 {
		return nil
	}
	h.Renewed = time.Now().UnixMilli()
	for ops := range slices.Chunk(c.touchChunks(*h, 0, h.chunks(), 0), renewChunks) {
		if _, err := c.commit(ctx, ops...); err != nil {
			return err
		}
	}
	return nil
}

// Pop removes and returns the newest item. ok is false if there is none.
func (c *Conversation) Pop(ctx context.Context) (item []byte, ok bool, err error) {
	drafted, err := c.drafted(ctx, func(ctx context.Context, d *draft) error {
		return d.replaceTail(ctx, func(items [][]byte) (int, [][]byte) {
			if len(items) == 0 {
				return 0, nil
			}
			item = items[len(items)-1]
			ok = true
			return len(items) - 1, nil
		})
	})
	if drafted {
		return item, ok, err
	}
	err = c.attempt(ctx, func(ctx context.Context, h head) error {
		if h.Items == 0 {
			return nil
		}
		if err := c.renew(ctx, &h); err != nil {
			return err
		}
		items, rest, err := c.read(ctx, h, 1)
		if err != nil {
			return err
		}
		after := h
		after.Items = h.Items - 1
		after.Bytes = h.Bytes - len(items[0]) - lengthBytes
		after.Pops = h.Pops + 1
		ops := slices.Insert(c.deleteChunks(h, after.chunks()), 0, c.putHead(after))
		if len(rest) > 0 {
			ops = append(ops, c.put(h, h.chunkID(after.chunks()-1), rest, h.chunkTTL()))
		}
		if _, err = c.commit(ctx, ops...); err == nil {
			item = items[0]
			ok = true
		}
		return err
	})
	return item, ok, err
}

// Clear deletes the conversation.
func (c *Conversation) Clear(ctx context.Context) error { return c.clear(ctx, nil) }

// ClearAt is Clear, but fails with hastate.ErrConflict unless the conversation has that length.
func (c *Conversation) ClearAt(ctx context.Context, length int) error { return c.clear(ctx, &length) }

func (c *Conversation) clear(ctx context.Context, at *int) error {
	drafted, err := c.drafted(ctx, func(_ context.Context, d *draft) error { return d.clear(at) })
	if drafted {
		return err
	}
	return c.attempt(ctx, func(ctx context.Context, h head) error {
		if err := h.checkLength(at); err != nil {
			return err
		}
		return c.remove(ctx, h)
	})
}

func (c *Conversation) remove(ctx context.Context, h head) (err error) {
	if h.revision == 0 {
		return nil
	}
	if h.chunks() < hastate.MaxBatchOps {
		_, err = c.commit(ctx, append(c.deleteChunks(h, 0), c.delete(headPrefix+c.id, h.revision))...)
		return err
	}
	// One batch cannot delete it. The marker has the leader delete whatever this client does not.
	marker := clearPrefix + h.Generation
	_, err = c.commit(ctx, c.delete(headPrefix+c.id, h.revision), c.markCleared(h))
	if err != nil {
		return err
	}
	for ops := range slices.Chunk(append(c.deleteChunks(h, 0), c.delete(marker, 0)), hastate.MaxBatchOps) {
		if _, err := c.s.Batch(ctx, ops...); err != nil {
			break
		}
	}
	return nil
}
