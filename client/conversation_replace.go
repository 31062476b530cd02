// SPDX-License-Identifier: Apache-2.0

package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/hastate/hastate"
)

// MaxTailBytes limits the items that ReplaceTail adds.
const MaxTailBytes = batchBytes

// ReplaceTail passes all items to edit, keeps the first keep of them, and adds tail. If nothing is
// left, it deletes the conversation; otherwise it removes at most MaxAppendBytes. edit must not
// modify the items, and is called again if another writer was faster.
func (c *Conversation) ReplaceTail(ctx context.Context, edit func(items [][]byte) (keep int, tail [][]byte)) error {
	drafted, err := c.drafted(ctx, func(ctx context.Context, d *draft) error { return d.replaceTail(ctx, edit) })
	if drafted {
		return err
	}
	return c.attempt(ctx, func(ctx context.Context, h head) error {
		items, err := c.last(ctx, h, h.Items)
		if err != nil {
			return err
		}
		keep, tail := edit(items)
		if err := checkKeep(keep, items); err != nil {
			return err
		}
		switch {
		case keep == len(items) && len(tail) == 0:
			return nil
		case keep == 0 && len(tail) == 0:
			return c.remove(ctx, h)
		}
		removed := storedSize(items[keep:])
		added := storedSize(tail)
		err = cmp.Or(
			checkSize("conversation.removed_bytes", removed, MaxAppendBytes),
			checkSize("conversation.tail_bytes", added, MaxTailBytes),
			checkSize("conversation.bytes", h.Bytes-removed+added, MaxConversationBytes),
		)
		if err != nil {
			return err
		}
		if err := c.renew(ctx, &h); err != nil {
			return err
		}
		data := encodeItems(slices.Concat(items[:keep], tail))
		next := storedSize(items[:keep]) / chunkBytes
		after := h
		after.Items = keep + len(tail)
		after.Bytes = len(data)
		after.Pops = h.Pops + 1
		ops := slices.Insert(c.deleteChunks(h, after.chunks()), 0, c.putHead(after))
		for chunk := range slices.Chunk(data[next*chunkBytes:], chunkBytes) {
			ops = append(ops, c.put(h, h.chunkID(next), chunk, h.chunkTTL()))
			next++
		}
		_, err = c.commit(ctx, ops...)
		return err
	})
}

func checkKeep(keep int, items [][]byte) error {
	if keep < 0 || keep > len(items) {
		return fmt.Errorf("%w: cannot keep %d of %d items", hastate.ErrInvalid, keep, len(items))
	}
	return nil
}
