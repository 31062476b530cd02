// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	lockSession = "lock"
	// The holder writes the lock again and again. One that stays the same for abandonedAfter is
	// taken over.
	renewEvery, abandonedAfter = 2 * time.Second, 10 * time.Second
)

var errLocked = errors.New("another apply is running")

// lock keeps other operators from applying.
type lock struct {
	cluster
	operator string
	token    string
	mu       sync.Mutex // one renewal at a time
	stop     func()
}

// acquire calls lost if another run takes the lock over.
func acquire(ctx context.Context, c cluster, operator string, report func(string), lost func(error)) (*lock, error) {
	held, err := c.get(ctx, lockSession)
	if held != nil {
		report(fmt.Sprintf("%s has the lock; waiting up to %v to see whether that run has ended",
			held.GetOwner(), abandonedAfter))
	}
	since := time.Now()
	for err == nil && held != nil && time.Since(since) < abandonedAfter {
		before := held.GetRevision()
		_ = retry.Sleep(ctx, pollEvery) // get returns the error
		if held, err = c.get(ctx, lockSession); held != nil && held.GetRevision() != before {
			return nil, fmt.Errorf("%w, by %s", errLocked, held.GetOwner())
		}
	}
	if err != nil {
		return nil, err
	}
	l := &lock{cluster: c, operator: operator, token: rand.Text()}
	err = l.write(ctx, held)
	if errors.Is(err, hastate.ErrConflict) {
		return nil, errLocked
	}
	if err != nil {
		return nil, err
	}
	renewing, cancel := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for retry.Sleep(renewing, renewEvery) == nil {
			if err := l.renew(renewing); errors.Is(err, errLocked) {
				lost(err)
			}
		}
	})
	l.stop = func() {
		cancel()
		renewer.Wait()
	}
	return l, nil
}

func (l *lock) write(ctx context.Context, old *pb.Session) error {
	return l.swap(ctx, old, &pb.Session{Id: lockSession, Owner: l.operator, Value: []byte(l.token)})
}

// renew returns nil only if the lock is still this run's.
func (l *lock) renew(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	held, err := l.get(ctx, lockSession)
	if err != nil {
		return err
	}
	if string(held.GetValue()) != l.token {
		return fmt.Errorf("%w, and has taken the lock over", errLocked)
	}
	return l.write(ctx, held)
}

// release leaves a lock that it cannot delete to be taken over.
func (l *lock) release(ctx context.Context) {
	l.stop()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abandonedAfter/2)
	defer cancel()
	if held, _ := l.get(ctx, lockSession); string(held.GetValue()) == l.token {
		_, _ = l.Sessions(auth.FleetGroup).Delete(ctx, &pb.DeleteRequest{
			Id:         lockSession,
			IfRevision: held.GetRevision(),
		})
	}
}
