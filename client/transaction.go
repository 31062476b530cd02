// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/tasks"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var errDiscarded = fmt.Errorf("%w: the transaction of this write has failed", hastate.ErrPrecondition)

// Transaction collects writes to conversations, and applies all of them or none. Package server
// runs each turn in one. It is safe for concurrent use.
type Transaction struct {
	s *Sessions

	mu tasks.IOMutex // guards all below, and the drafts
	// drafts are the conversations that it has used, in that order.
	drafts    []*draft
	committed bool
	discarded bool
}

type transactionKey struct{}

// Begin starts a transaction. With the returned context, the conversations of this client and group
// keep their writes in memory until Commit. Their reads see those writes, and otherwise the
// conversation as it was at its first use. Writes to plain sessions are not part of it.
func (s *Sessions) Begin(ctx context.Context) (context.Context, *Transaction) {
	t := &Transaction{s: s}
	return context.WithValue(ctx, transactionKey{}, t), t
}

// drafted calls use with the conversation's draft, and reports true, if ctx has a transaction for it.
func (c *Conversation) drafted(ctx context.Context, use func(context.Context, *draft) error) (bool, error) {
	t, _ := ctx.Value(transactionKey{}).(*Transaction)
	if t == nil || t.s.c != c.s.c || t.s.group != c.s.group {
		return false, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.committed:
		return false, nil
	case t.discarded:
		return true, errDiscarded
	}

	i := slices.IndexFunc(t.drafts, func(d *draft) bool { return d.c.id == c.id })
	if i < 0 {
		d := &draft{c: t.s.Conversation(c.id, c.opts)}
		if err := d.refresh(ctx); err != nil {
			return true, err
		}
		i = len(t.drafts)
		t.drafts = append(t.drafts, d)
	}
	d := t.drafts[i]
	if !d.changed {
		d.c.opts = c.opts // the first write's options count, as outside of a transaction
	}
	if err := use(ctx, d); err != nil {
		return true, fmt.Errorf("conversation %q: %w", c.id, err)
	}
	return true, nil
}

// Labels returns the labels of the conversations that it has used. Of two values, the first counts.
func (t *Transaction) Labels() map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	labels := map[string]string{}
	for _, d := range t.drafts {
		for name, value := range d.base().labels {
			if _, has := labels[name]; !has && len(labels) < hastate.MaxMapEntries {
				labels[name] = value
			}
		}
	}
	return labels
}

// Discard drops the writes, and makes later ones fail. After a successful Commit it does nothing.
func (t *Transaction) Discard() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.discarded = true
}

// Commit applies the writes in one batch with ops. Appends follow those of a faster writer. It fails
// with hastate.ErrConflict if a write depends on items that such a writer has changed. After a
// success, the transaction's context writes directly.
func (t *Transaction) Commit(ctx context.Context, ops ...*pb.SessionOp) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.committed || t.discarded {
		return fmt.Errorf("%w: the transaction has ended", hastate.ErrPrecondition)
	}
	if t.s.err != nil {
		return t.s.err
	}
	ctx, cancel := t.s.c.within(ctx)
	defer cancel()

	t.discarded = true
	backoff := newBackoff()
	for {
		err := t.apply(ctx, ops)
		t.committed = err == nil
		mismatch := errors.Is(err, hastate.ErrConflict) || errors.Is(err, hastate.ErrNotFound) ||
			errors.Is(err, errIncomplete)
		if !mismatch {
			return err
		}
		moved, rebaseErr := t.rebase(ctx)
		if rebaseErr != nil {
			return rebaseErr
		}
		if !moved {
			return err // another try would fail in the same way
		}
		if retry.Sleep(ctx, backoff.Next()) != nil {
			return errChanged
		}
	}
}

// apply makes one attempt to commit.
func (t *Transaction) apply(ctx context.Context, ops []*pb.SessionOp) error {
	for _, d := range t.drafts {
		own, err := d.prepare(ctx)
		if err != nil {
			return err
		}
		ops = slices.Concat(ops, own)
	}
	if len(ops) == 0 {
		return nil
	}
	_, err := t.s.Batch(ctx, ops...)
	return err
}

// rebase reads the heads again, and reports whether another writer has changed one.
func (t *Transaction) rebase(ctx context.Context) (moved bool, _ error) {
	for _, d := range t.drafts {
		if !d.changed {
			continue
		}
		before := d.head
		if err := d.refresh(ctx); err != nil {
			return false, err
		}
		if d.pinned && !d.head.sameItems(before) {
			return false, fmt.Errorf("conversation %q: %w", d.c.id, errOvertaken)
		}
		moved = moved || d.head.revision != before.revision
	}
	return moved, nil
}
