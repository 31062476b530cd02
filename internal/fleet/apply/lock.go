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
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// renewEvery is how often the holder rewrites the lock, which gives it a new revision.
	renewEvery = 2 * time.Second
	// abandonedAfter is how long a lock must stay unchanged before another run takes it over.
	abandonedAfter = 10 * time.Second
)

var errLocked = errors.New("another apply is running")

// lock keeps other operators from applying at the same time.
type lock struct {
	cluster
	operator string
	// token is random, and tells this run's lock from that of another run.
	token string
	// mu serializes renewals, which would otherwise conflict with each other.
	mu sync.Mutex
	// stopRenewing stops the background renewals, and waits for the last one.
	stopRenewing func()
}

// acquireLock takes the lock, and renews it in the background until it is released. It calls
// onTakeover if another run takes the lock over.
func acquireLock(
	ctx context.Context, conn cluster, operator string, report func(string), onTakeover func(error),
) (*lock, error) {
	abandoned, err := awaitAbandonedLock(ctx, conn, report)
	if err != nil {
		return nil, err
	}

	// The write fails with a conflict if another run has taken the lock since.
	l := &lock{cluster: conn, operator: operator, token: rand.Text()}
	err = l.write(ctx, abandoned)
	if errors.Is(err, hastate.ErrConflict) {
		return nil, errLocked
	}
	if err != nil {
		return nil, err
	}
	l.startRenewing(ctx, onTakeover)
	return l, nil
}

// awaitAbandonedLock watches an existing lock, and returns it if it stays unchanged. It returns nil
// if there is no lock or it is released, and errLocked if its holder renews it.
func awaitAbandonedLock(ctx context.Context, conn cluster, report func(string)) (*pb.Session, error) {
	held, err := conn.get(ctx, revision.LockSession)
	if held == nil || err != nil {
		return nil, err
	}
	report(fmt.Sprintf("%s has the lock; waiting up to %v to see whether that run has ended",
		held.GetOwner(), abandonedAfter))

	firstRevision := held.GetRevision()
	start := time.Now()
	for time.Since(start) < abandonedAfter {
		_ = retry.Sleep(ctx, pollEvery) // if ctx is canceled, get returns the error
		held, err = conn.get(ctx, revision.LockSession)
		if held == nil || err != nil {
			return nil, err
		}
		if held.GetRevision() != firstRevision {
			return nil, fmt.Errorf("%w, by %s", errLocked, held.GetOwner())
		}
	}
	return held, nil
}

// startRenewing renews the lock in the background, and sets l.stopRenewing. A renewal that fails
// for another reason than a takeover is simply repeated.
func (l *lock) startRenewing(ctx context.Context, onTakeover func(error)) {
	ctx, cancel := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for retry.Sleep(ctx, renewEvery) == nil {
			if err := l.renew(ctx); errors.Is(err, errLocked) {
				onTakeover(err)
			}
		}
	})
	l.stopRenewing = func() {
		cancel()
		renewer.Wait()
	}
}

// write replaces old, which may be nil, with this run's lock.
func (l *lock) write(ctx context.Context, old *pb.Session) error {
	return l.compareAndSwap(ctx, old, &pb.Session{Id: revision.LockSession, Owner: l.operator, Value: []byte(l.token)})
}

// renew rewrites the lock. It returns nil only if the lock is still this run's.
func (l *lock) renew(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	held, err := l.get(ctx, revision.LockSession)
	if err != nil {
		return err
	}
	if string(held.GetValue()) != l.token {
		return fmt.Errorf("%w, and has taken the lock over", errLocked)
	}
	return l.write(ctx, held)
}

// release deletes the lock if it is still this run's, even if ctx is canceled. It ignores errors,
// because the next run takes over a lock that is left behind.
func (l *lock) release(ctx context.Context) {
	l.stopRenewing()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abandonedAfter/2)
	defer cancel()
	held, _ := l.get(ctx, revision.LockSession)
	if string(held.GetValue()) != l.token {
		return
	}
	request := &pb.DeleteRequest{Id: revision.LockSession, IfRevision: held.GetRevision()}
	_, _ = l.Sessions(auth.FleetGroup).Delete(ctx, request)
}
