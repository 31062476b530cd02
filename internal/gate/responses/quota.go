// SPDX-License-Identifier: Apache-2.0

package responses

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"
)

const (
	// threadCharge is added for each thread, so that a quota also bounds the number of sessions.
	threadCharge = 16 << 10
	// A recount finds other gates' writes, and what has expired or was deleted.
	recountInterval, recountIntervalFull = time.Minute, 5 * time.Second
)

// account is this gate's estimate of what a key has stored.
type account struct {
	bytes atomic.Int64
	// countedAt is when the last recount began, in Unix nanoseconds.
	countedAt atomic.Int64
}

func (s *Store) account(o Owner) *account {
	a, _ := s.accounts.LoadOrStore(o.Key, new(account))
	return a.(*account)
}

// checkQuota refuses a write of size bytes. While one request recounts, others use the estimate.
func (s *Store) checkQuota(ctx context.Context, o Owner, size int) error {
	a := s.account(o)
	interval := recountInterval
	full := func() bool { return a.bytes.Load()+int64(size) > s.quota }
	if full() {
		interval = recountIntervalFull
	}
	last := a.countedAt.Load()
	if time.Since(time.Unix(0, last)).Abs() >= interval && a.countedAt.CompareAndSwap(last, time.Now().UnixNano()) {
		change := -a.bytes.Load()
		for info, err := range s.sessions.Conversations(ctx, o.prefix()) {
			if err != nil {
				a.countedAt.Store(last)
				return err
			}
			change += int64(info.Bytes) + threadCharge
		}
		a.bytes.Add(change)
	}
	if full() {
		return &Error{http.StatusTooManyRequests, fmt.Sprintf(
			`stored responses would exceed this key's quota of %d bytes (--gate-responses-quota): `+
				`delete some, or send "store": false`,
			s.quota)}
	}
	return nil
}
