// SPDX-License-Identifier: Apache-2.0

package responses

import (
	"cmp"
	"context"
	"slices"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/client"
)

// itemOverhead is what a conversation's limits add to each item.
const itemOverhead = 4

// Delete hides a response, removes the records that are no live response's history, and returns
// the API's confirmation.
func (s *Store) Delete(ctx context.Context, o Caller, id string) ([]byte, error) {
	err := s.withThread(ctx, o, id, func(name string) error {
		found := false
		for more := true; more; {
			var unreadable error
			err := s.conversation(o.Owner, name, "").ReplaceTail(ctx, func(items [][]byte) (keep int, tail [][]byte) {
				var t *thread
				if t, unreadable = parseThread(name, items); unreadable != nil {
					return len(items), nil
				}
				_, live := t.live[id]
				found = found || live
				keep, tail, more = t.without(id, items)
				return keep, tail
			})
			if err = cmp.Or(err, unreadable); err != nil {
				return err
			}
		}
		if !found {
			return notFound(id)
		}
		return nil
	})
	return encode(map[string]any{"id": id, "object": "response", "deleted": true}), err
}

// without plans one ReplaceTail that deletes a response and removes as much as its limits allow.
// more is set if another may remove more.
func (t *thread) without(id string, items [][]byte) (keep int, tail [][]byte, more bool) {
	_, wasLive := t.live[id]
	delete(t.live, id)
	if len(t.live) == 0 {
		return 0, nil, false
	}
	tombstone := encode(record{Version: recordVersion, ID: id})
	needed := map[string]bool{}
	removed := map[string]bool{}
	keep = len(items)
	spanned := 0
	rewritten := len(tombstone) + itemOverhead
	for i, r := range slices.Backward(t.records) {
		size := len(items[i]) + itemOverhead
		spanned += size
		if spanned > client.MaxAppendBytes || rewritten > client.MaxTailBytes {
			more = len(removed) > 0
			break
		}
		if _, live := t.live[r.ID]; live || needed[r.ID] || r.Response == nil {
			needed[r.Parent] = true
			rewritten += size
		} else {
			removed[r.ID] = true
			keep = i
		}
	}
	for i := keep; i < len(items); i++ {
		if !removed[t.records[i].ID] {
			tail = append(tail, items[i])
		}
	}
	if wasLive && !removed[id] {
		tail = append(tail, tombstone)
	}
	return keep, tail, more
}

// checkHistory deletes the turn's stored response again if its parent was deleted, was purged or
// expired while the server worked.
func (t *Turn) checkHistory(ctx context.Context, c *client.Conversation) error {
	last, err := c.Last(ctx, 2)
	if err != nil || len(last) > 0 && gjson.GetBytes(last[0], "id").Str == t.record.Parent {
		return err
	}
	thread, err := t.store.load(ctx, t.owner, t.record.ID)
	if err != nil {
		return err
	}
	if _, missing := thread.history(t.record.ID); missing != nil {
		_, err = t.store.Delete(ctx, t.owner, t.record.ID)
		return cmp.Or(err, missing)
	}
	return nil
}
