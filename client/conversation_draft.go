// SPDX-License-Identifier: Apache-2.0

package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxRetiredChunks is how many chunks a commit deletes itself. It leaves more to the leader.
const maxRetiredChunks = 8

var errOvertaken = fmt.Errorf("%w: another writer has changed it meanwhile", hastate.ErrConflict)

// draft is a conversation as a Transaction sees it.
type draft struct {
	c *Conversation
	// head is the stored one that the draft is based on.
	head head
	// items follow the stored ones, or replace them.
	items [][]byte
	// changed is set by the first write.
	changed bool
	// replaced is set if no stored item remains.
	replaced bool
	// cleared is set if the stored TTL and labels do not remain either.
	cleared bool
	// pinned is set if a write depends on the stored items.
	pinned bool
}

// refresh reads the stored head.
func (d *draft) refresh(ctx context.Context) error {
	return d.c.attempt(ctx, func(_ context.Context, h head) error {
		d.head = h
		return nil
	})
}

// base returns the head that the items are added to.
func (d *draft) base() head {
	if !d.replaced && d.head.revision != 0 {
		return d.head
	}
	h := d.c.newHead()
	if !d.cleared && d.head.revision != 0 {
		h.ttl = d.head.ttl
		h.labels = d.head.labels
	}
	return h
}

func (d *draft) length() int {
	if d.replaced {
		return len(d.items)
	}
	return d.head.Items + len(d.items)
}

// last returns up to n of the newest items.
func (d *draft) last(ctx context.Context, n int) ([][]byte, error) {
	n = min(n, d.length())
	own := min(n, len(d.items))
	stored, err := d.c.last(ctx, d.head, n-own)
	if errors.Is(err, errChanged) || errors.Is(err, errIncomplete) || errors.Is(err, hastate.ErrNotFound) {
		return nil, errOvertaken
	}
	if err != nil {
		return nil, err
	}
	return append(stored, cloneItems(d.items[len(d.items)-own:])...), nil
}

// require fails unless the draft has a length, or that is nil.
func (d *draft) require(length *int) error {
	if err := (head{Items: d.length()}).checkLength(length); err != nil {
		return err
	}
	d.pinned = d.pinned || (length != nil && !d.replaced)
	return nil
}

func (d *draft) append(at *int, items [][]byte) error {
	size := storedSize(d.items) + storedSize(items)
	if err := cmp.Or(d.require(at), checkSize("conversation.append_bytes", size, MaxAppendBytes)); err != nil {
		return err
	}
	d.items = append(d.items, cloneItems(items)...)
	d.changed = true
	return nil
}

func (d *draft) clear(at *int) error {
	if err := d.require(at); err != nil {
		return err
	}
	d.pinned = d.pinned || !d.replaced // a summary that follows lacks what a faster writer adds
	d.items = nil
	d.changed = true
	d.replaced = true
	d.cleared = true
	return nil
}

// replaceTail is Conversation.ReplaceTail.
func (d *draft) replaceTail(ctx context.Context, edit func(items [][]byte) (int, [][]byte)) error {
	all, err := d.last(ctx, d.length())
	if err != nil {
		return err
	}
	keep, tail := edit(all)
	if err := checkKeep(keep, all); err != nil {
		return err
	}
	if keep == len(all) && len(tail) == 0 {
		return nil
	}
	stored := len(all) - len(d.items)
	d.pinned = d.pinned || !d.replaced
	d.changed = true
	if keep < stored {
		d.replaced = true
		stored = 0
	}
	d.items = append(slices.Clone(all[stored:keep]), cloneItems(tail)...)
	return nil
}

// prepare returns the operations that apply the draft. It first stages what does not fit one batch.
func (d *draft) prepare(ctx context.Context) (ops []*pb.SessionOp, err error) {
	if !d.changed {
		return nil, nil
	}
	if d.replaced && d.head.revision != 0 {
		ops = []*pb.SessionOp{d.c.markCleared(d.head)}
		if d.head.chunks() <= maxRetiredChunks {
			ops = d.c.deleteChunks(d.head, 0)
		}
		if len(d.items) == 0 {
			return append(ops, d.c.delete(headPrefix+d.c.id, d.head.revision)), nil
		}
	}

	h := d.base()
	data := encodeItems(d.items)
	err = cmp.Or(
		checkSize("conversation.append_bytes", len(data), MaxAppendBytes),
		checkSize("conversation.bytes", h.Bytes+len(data), MaxConversationBytes),
	)
	if err != nil || h.Bytes+len(data) == 0 {
		return nil, err
	}
	if err := d.c.renew(ctx, &h); err != nil {
		return nil, err
	}
	writes, err := d.c.stage(ctx, &h, data)
	if d.replaced {
		h.revision = d.head.revision // the new generation takes the old one's place
	} else if h.revision != 0 {
		d.head.revision = h.revision // staging writes the head
	}
	if err != nil {
		return nil, err
	}
	h.Items += len(d.items)
	h.Bytes += len(data)
	return slices.Concat(ops, writes, []*pb.SessionOp{d.c.putHead(h)}), nil
}

// cloneItems copies items, whose memory the caller may use again.
func cloneItems(items [][]byte) (clones [][]byte) {
	for _, item := range items {
		clones = append(clones, bytes.Clone(item))
	}
	return clones
}
